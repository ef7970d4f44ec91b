"""The estimate of the records in a value, for drawn hints with unions that contain themselves."""

from collections import deque
from collections.abc import Callable
from dataclasses import make_dataclass
from itertools import count
from random import Random
from typing import Any, Optional, TypedDict, Union
from unittest import mock

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from raftfast.typed.values import counting
from raftfast.typed.values.encoding import form_of
from raftfast.typed.values.records import RecordShape

pytestmark = pytest.mark.medium

WRAPPERS = st.sampled_from(["list", "tuple", "deque", "dict", "pair", "dataclass", "TypedDict"])
PATHS = st.lists(st.lists(WRAPPERS, max_size=2).map(tuple), min_size=1, max_size=5, unique=True)


class Trees:
    """A class whose field is a union. Each type of the union wraps the class itself, as one of the `paths` says."""

    def __init__(self, paths: list[tuple[str, ...]]) -> None:
        self.records = 0
        self.values = 0
        self._random = Random(0)
        self._numbers = count()
        self.kind = make_dataclass("Tree", [("inside", Any)])
        hints, self._makers = zip(*map(self._wrapped, paths), strict=True)
        self.kind.__annotations__["inside"] = Optional[Union[hints]]  # noqa: UP007, UP045

    def make(self, depth: int) -> Any:
        self.records += 1
        self.values += 1 if depth else 2
        return self.kind(self._random.choice(self._makers)(depth - 1) if depth else None)

    def _wrapped(self, path: tuple[str, ...]) -> tuple[Any, Callable[[int], Any]]:
        if not path:
            return self.kind, self.make
        inner, make_inner = self._wrapped(path[1:])
        name = f"Record{next(self._numbers)}"
        record = make_dataclass(name, [("a", inner)])
        hint, wrap, lengths = {
            "list": (list[inner], list, (0, 1, 2)),
            "tuple": (tuple[inner, ...], tuple, (0, 1, 2)),
            "deque": (deque[inner], deque, (0, 1, 2)),
            "dict": (dict[str, inner], lambda items: dict(zip("xy", items, strict=False)), (0, 1, 2)),
            "pair": (tuple[inner, inner], tuple, (2,)),
            "dataclass": (record, lambda items: record(*items), (1,)),
            "TypedDict": (TypedDict(name, {"a": inner}), lambda items: {"a": items[0]}, (1,)),
        }[path[0]]

        def make(depth: int) -> Any:
            self.records += path[0] in ("dataclass", "TypedDict")
            self.values += 1
            return wrap([make_inner(depth) for _ in range(self._random.choice(lengths))])

        return hint, make


def estimate(hint: Any, value: Any) -> tuple[float, int]:
    """Returns the number of records, and that of the values that were looked at."""
    with mock.patch.object(counting, "_by_shapes", wraps=counting._by_shapes) as spy:
        found = counting.count_values(form_of(hint).shape, value)
    records = sum(number for (shape, _), number in found.items() if isinstance(shape, RecordShape))
    return records, sum(len(call.args[1]) for call in spy.call_args_list)


@settings(max_examples=60, deadline=None)
@given(PATHS, st.sampled_from([(3, 4), (50, 3), (1500, 1)]))
def test_estimate_is_near_the_count_and_looks_at_no_value_twice(paths, size) -> None:
    number, depth = size
    trees = Trees(paths)
    records, visits = estimate(list[trees.kind], [trees.make(depth) for _ in range(number)])
    assert records == pytest.approx(trees.records, rel=0.1)
    assert visits <= trees.values + 1


@settings(max_examples=10, deadline=None)
@given(PATHS)
def test_estimate_looks_at_no_more_of_a_larger_value(paths) -> None:
    trees = Trees(paths)
    some = [trees.make(2) for _ in range(100)]
    _, visits = estimate(list[trees.kind], some * 1000)
    records, later_visits = estimate(list[trees.kind], some * 8000)
    assert records == pytest.approx(8000 * trees.records, rel=0.2)
    assert later_visits <= 1.1 * visits


def test_records_in_one_typed_dict_of_a_union_count_in_full() -> None:
    leaf = make_dataclass("Leaf", [])
    hint = TypedDict("Empty", {"name": str}) | TypedDict("Full", {"leaves": list[leaf]})
    assert estimate(hint, {"leaves": [leaf()] * 3000})[0] == 3001


def test_estimate_does_not_follow_deep_json() -> None:
    document: Any = 1
    for _ in range(60):
        document = {"a": document}
    _, visits = estimate(Any, document)
    assert visits < 10
