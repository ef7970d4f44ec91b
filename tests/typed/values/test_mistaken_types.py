"""Mistakes with types whose cause is hard to see: two classes of one name, and keys that are read without a hash."""

from collections import Counter
from collections.abc import Mapping, Sequence
from dataclasses import field, make_dataclass
from enum import Enum
from pathlib import Path
from typing import Any, NamedTuple

import pydantic
import pytest

import raftfast
from raftfast.testing import Cluster
from raftfast.typed.values.encoding import Form
from raftfast.typed.values.unhashable import has_unhashable_keys


@pytest.mark.parametrize("define", [lambda name: make_dataclass(name, [("id", int)]), lambda name: Enum(name, "ONE")])
def test_error_tells_two_classes_of_one_name_apart(define: Any) -> None:
    for hint in (define("Order"), define("Order") | int):
        for name in ("Order", "Ord"):
            with pytest.raises((TypeError, ValueError), match="must be") as caught:
                Form(hint).write(define(name)(1))
            assert ("another class of that name" in str(caught.value)) == (name == "Order")


Order = make_dataclass("Order", [("id", int)])


RushOrder = make_dataclass("RushOrder", [("hours", int)], bases=(Order,))


@pytest.mark.parametrize(
    ("hint", "value", "cure", "cured"),
    [
        (Order, RushOrder(1, 2), "write `Order | RushOrder`", Order | RushOrder),
        (Order | int, RushOrder(1, 2), "write `Order | RushOrder`", Order | RushOrder | int),
        (str, None, "add `| None`", str | None),
    ],
)
def test_error_names_the_hint_that_takes_the_value(hint: Any, value: Any, cure: str, cured: Any) -> None:
    with pytest.raises(TypeError) as caught:
        Form(hint).write(value)
    assert cure in str(caught.value)
    assert Form(cured).decode(Form(cured).write(value)) == value


class Shop(raftfast.State):
    last: Order | None = None

    @raftfast.command
    def misplace(self) -> str:
        with pytest.raises(TypeError) as caught:
            self.last = make_dataclass("Order", [("id", int)])(1)
        return str(caught.value)


async def test_command_sees_the_error_text_of_earlier_releases(tmp_path: Path) -> None:
    async with Cluster(1, state=Shop, directory=tmp_path) as cluster:
        assert (await cluster.nodes[0].state.misplace()).endswith("must be Order, not Order")


def test_stored_dict_of_the_wrong_form_is_not_called_another_class() -> None:
    with pytest.raises(TypeError, match=r"not dict$"):
        Form(dict[int, int]).decode("{}")


@pytest.mark.parametrize(
    ("key", "is_found"),
    [
        (Mapping[str, str], True),
        (list[int] | None, True),
        (tuple[str, tuple[set[int], ...]], True),
        (tuple[str, frozenset[int]], False),
        (Sequence[str], False),
        (Any, False),
        (make_dataclass("Tagged", [("tags", dict[str, str], field(hash=False))], frozen=True), False),
        (make_dataclass("Key", [("tags", dict[str, str])], frozen=True), True),
        (make_dataclass("Key", [("tags", list[str])], namespace={"__hash__": lambda self: len(self.tags)}), False),
        (NamedTuple("Key", [("tags", list[str])]), True),
        (pydantic.create_model("Key", tags=(list[str], ...), __config__={"frozen": True}), True),
        (pydantic.create_model("Key", tag=(str, ""), __config__={"frozen": True}), False),
        (pydantic.create_model("Key", tag=(str, ""), __config__={"frozen": True, "extra": "allow"}), False),
    ],
)
def test_keys_that_are_read_without_a_hash_are_found(key: Any, is_found: bool) -> None:
    for hint in (dict[key, int], list[set[key]], Counter[key]):
        assert has_unhashable_keys(Form(hint).shape) == is_found
    assert not has_unhashable_keys(Form(dict[str, list[key]]).shape)


def test_state_with_such_a_key_is_refused() -> None:
    class Metrics(raftfast.State):
        labels: dict[str, Mapping[str, str]]
        counts: raftfast.LargeDict[Mapping[str, str], int]

    with pytest.raises(TypeError, match=r"Metrics\.counts has a dict, list or set as a key"):
        Metrics()
