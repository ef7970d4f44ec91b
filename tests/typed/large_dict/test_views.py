"""In a command, the view and the compiled iterator of the keys act as those of a dict do."""

from __future__ import annotations

import copy
import gc
import json
import operator
import pickle
from collections import OrderedDict
from collections.abc import Callable, Iterator, KeysView, Set
from itertools import product
from typing import Any

import pytest

from raftfast import LargeDict, State, command
from raftfast.typed.large_dict.form import LargeForm
from raftfast.typed.large_dict.key_view import dict_keys
from twins import IMPLEMENTATIONS, load_twin

pytestmark = pytest.mark.skipif("c" not in IMPLEMENTATIONS, reason="RAFTFAST_PURE_TESTS: there is no compiled module")

SIZES = (0, 1, 9, 40, 200)
COMBINING = (operator.and_, operator.or_, operator.sub, operator.xor, operator.iand, operator.isub, operator.ixor)
COMPARING = (operator.eq, operator.ne, operator.lt, operator.le, operator.gt, operator.ge, lambda a, b: a.isdisjoint(b))


def keys_of(keys: Any) -> Any:
    return dict.fromkeys(keys).keys()


def ordered_keys_of(keys: Any) -> Any:
    return OrderedDict.fromkeys(keys).keys()


def items_of(keys: Any) -> Any:
    return dict.fromkeys(keys).items()


def rows_of(keys: Any, impl: str = "c") -> Any:
    rows = load_twin(impl, "rows").Rows(LargeForm(LargeDict[float, int]).row_format)
    rows.is_detached = True
    for key in keys:
        rows.put(key, 0)
    return rows


def view_of(keys: Any, impl: str = "c") -> Any:
    return dict_keys(rows_of(keys, impl).index)


def outcome(function: Callable[..., Any], *arguments: Any) -> Any:
    try:
        return function(*arguments)
    except (TypeError, AttributeError) as error:
        return type(error)


@pytest.mark.medium
def test_operators_give_what_they_give_for_a_dict() -> None:
    """Also that order of a set, and that one of two equal keys, unless a dict's view is asked first."""
    kinds = [set, frozenset, list, iter, dict.fromkeys, keys_of, ordered_keys_of, items_of, view_of, len]
    asked_first = [items_of, keys_of, ordered_keys_of]
    for size, other_size, kind, step in product(SIZES, SIZES, kinds, (1, -1)):
        keys = [40 * n for n in range(size)]
        other = [float((40 if size == 9 else 64) * n) for n in range(other_size)]
        view, pure = view_of(keys), view_of(keys, "py")
        for function in COMBINING + COMPARING:
            found = outcome(function, *(view, kind(other))[::step])
            wanted = outcome(function, *(keys_of(keys), (keys_of if kind is view_of else kind)(other))[::step])
            assert found == wanted
            assert repr(found) == repr(outcome(function, *(pure, kind(other))[::step]))
            if step == 1 or kind not in asked_first or function not in (operator.and_, operator.iand):
                assert repr(found) == repr(wanted)


@pytest.mark.parametrize(
    "function",
    [
        *(len, bool, list, set, sorted, repr, hash, copy.copy, pickle.dumps, dict.fromkeys, OrderedDict.fromkeys),
        lambda view: [*reversed(view), *view],
        lambda view: (2 in view, 2.0 in view, 7 in view, view.isdisjoint(view), view == view),
        lambda view: [] in view,
        lambda view: (view & view, view - view, view ^ view, {0}.union(view), {2}.issubset(view)),
        lambda view: (isinstance(view, KeysView), isinstance(view, Set)),
    ],
)
def test_functions_give_what_they_give_for_a_dict(function: Any) -> None:
    assert outcome(function, view_of([3, 1, 2])) == outcome(function, keys_of([3, 1, 2]))


def test_view_in_a_command_has_no_mapping() -> None:
    """That of the index would give numbers of pages for the values."""

    class Prices(State):
        cents: LargeDict[str, int]

        @command
        def look(self) -> None:
            self.cents["tea"] = 250
            seen.append((list(self.cents.keys()), hasattr(self.cents.keys(), "mapping")))

    seen: list[object] = []
    Prices().apply(1, Prices.look.encode())
    assert seen == [(["tea"], False)]


def test_oldest_protocol_of_pickle_gives_the_error_of_a_dict() -> None:
    with pytest.raises(TypeError, match="cannot pickle 'dict_keys' object"):
        pickle.dumps(view_of([1]), protocol=0)


def test_view_follows_its_dict_and_keeps_it() -> None:
    rows = rows_of([1, 2])
    view = dict_keys(rows.index)
    rows.clear()
    rows.put(3, 0)
    del rows
    gc.collect(0)
    assert list(view) == [3]


def _refuse(value: object) -> None:
    raise TypeError(f"unknown type: {type(value)}")


@pytest.mark.parametrize("begin", [iter, reversed, lambda keys: keys.keys() if type(keys) is dict else dict_keys(keys)])
@pytest.mark.parametrize("misuse", [lambda keys: keys[:1], json.dumps, _refuse])
def test_errors_name_the_types_of_a_dict(begin: Any, misuse: Any) -> None:
    with pytest.raises(TypeError) as wanted:
        misuse(begin({1: 0}))
    with pytest.raises(TypeError) as found:
        misuse(begin(rows_of([1]).index))
    assert str(found.value) == str(wanted.value)


def _pop_and_add(rows: Any, count: int) -> None:
    for key in [rows.pop_last()[0] for _ in range(count)]:
        rows.put(key + 10_000, 0)


def _refill(rows: Any) -> None:
    keys = list(rows.index)
    rows.clear()
    for key in keys:
        rows.put(key + 10_000, 0)


def _looped(rows: Any, begin: Callable[[Any], Iterator[int]], when: int, change: Callable[[Any], None]) -> list[Any]:
    seen: list[Any] = []
    keys = begin(rows.index)
    try:
        for at, key in enumerate(keys):
            seen += [key, operator.length_hint(keys)]
            if at == when:
                change(rows)
                seen.append(next(copy.copy(keys), None))
    except RuntimeError as error:
        seen.append(str(error))
    return seen


@pytest.mark.parametrize("begin", [iter, reversed])
@pytest.mark.parametrize(
    "change",
    [
        lambda rows: _pop_and_add(rows, 1),
        lambda rows: _pop_and_add(rows, min(3, len(rows.index))),
        _refill,
        lambda rows: rows.pop_last(),
        lambda rows: rows.clear(),
        lambda rows: rows.put(-1, 0),
        lambda rows: rows.put(0, 1),
    ],
)
def test_loop_that_changes_the_dict_ends_as_for_a_dict(
    monkeypatch: pytest.MonkeyPatch, begin: Any, change: Any
) -> None:
    """These loops end alike whenever CPython resizes a dict, so members of other releases agree on them."""
    monkeypatch.setattr(load_twin("c", "rows"), "PAGE_ROWS", 3)
    for size in (1, 3, 7):
        for when in range(size):
            compiled, pure = (_looped(rows_of(range(size), impl), begin, when, change) for impl in IMPLEMENTATIONS)
            assert compiled == pure
