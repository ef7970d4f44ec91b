"""In a command, the compiled view and iterator of the keys act as those of a dict do.

The view extends `dict_keys`, for which its dict seems empty. These tests fail if a Python answers from that dict. Run
them on a new Python before `_IS_TESTED_PYTHON` includes it.
"""

from __future__ import annotations

import copy
import gc
import json
import operator
import pickle
import sys
from collections import OrderedDict
from collections.abc import Callable, Iterator, KeysView, Set
from itertools import product
from typing import Any

import pytest

from raftfast import LargeDict
from raftfast.typed.large_dict.form import LargeForm
from twins import IMPLEMENTATIONS, load_twin

pytestmark = pytest.mark.skipif("c" not in IMPLEMENTATIONS, reason="RAFTFAST_PURE_TESTS: there is no compiled module")

DictKeys = type({}.keys())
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
    rows = load_twin(impl, "rows").Rows(LargeForm(LargeDict[float, int])._row_format)
    rows.is_detached = True
    for key in keys:
        rows.put(key, 0)
    return rows


@pytest.fixture(params=["usual", "plain"])
def view_of(request: pytest.FixtureRequest, monkeypatch: pytest.MonkeyPatch) -> Callable[[Any], Any]:
    if request.param == "plain":
        monkeypatch.setattr(load_twin("c", "rows"), "_IS_TESTED_PYTHON", False)
    return lambda keys: rows_of(keys).index.keys()


def outcome(function: Callable[..., Any], *arguments: Any) -> Any:
    try:
        return function(*arguments)
    except (TypeError, AttributeError) as error:
        return type(error)


def test_view_extends_dict_keys_only_on_a_tested_python(monkeypatch: pytest.MonkeyPatch) -> None:
    assert isinstance(rows_of([1]).index.keys(), DictKeys) == (sys.version_info < (3, 16))
    monkeypatch.setattr(load_twin("c", "rows"), "_IS_TESTED_PYTHON", False)
    assert not isinstance(rows_of([1]).index.keys(), DictKeys)


def test_view_overrides_or_is_tested_for_each_method_of_dict_keys() -> None:
    compared = {"__eq__", "__ne__", "__lt__", "__le__", "__gt__", "__ge__", "__rsub__", "__ror__", "__rxor__"}
    others = {"__repr__", "__hash__", "__doc__", "__getattribute__", "mapping"}
    inherited = {*vars(DictKeys), *vars(type(ordered_keys_of([])))}
    own = [kind for kind in type(rows_of([]).index.keys()).__mro__ if kind not in type(ordered_keys_of([])).__mro__]
    assert inherited <= compared.union(others, *map(vars, own))


@pytest.mark.skipif(sys.version_info >= (3, 16), reason="a Python that has not passed these tests gets a plain view")
@pytest.mark.parametrize("name", ["__len__", "__contains__", "__iter__"])
def test_view_answers_for_single_keys_without_a_method_call(name: str) -> None:
    """`small <= view` asks for each key. Through a method, it took five times as long as with a dict."""
    assert type(getattr(type(rows_of([]).index.keys()), name)) is type(getattr(DictKeys, name))


@pytest.mark.medium
def test_operators_give_what_they_give_for_a_dict(view_of: Callable[[Any], Any]) -> None:
    """Members of other releases get that order of a set, and that one of two equal keys."""
    kinds = [set, frozenset, list, iter, dict.fromkeys, keys_of, ordered_keys_of, items_of, view_of, len]
    asked_first = [items_of] if isinstance(view_of([]), DictKeys) else [items_of, keys_of, ordered_keys_of]
    for size, other_size, kind, step in product(SIZES, SIZES, kinds, (1, -1)):
        keys = [40 * n for n in range(size)]
        other = [float((40 if size == 9 else 64) * n) for n in range(other_size)]
        view = view_of(keys)
        for function in COMBINING + COMPARING:
            found = outcome(function, *(view, kind(other))[::step])
            wanted = outcome(function, *(keys_of(keys), (keys_of if kind is view_of else kind)(other))[::step])
            assert found == wanted
            if step == 1 or kind not in asked_first or function not in (operator.and_, operator.iand):
                assert repr(found) == repr(wanted)


@pytest.mark.parametrize(
    "function",
    [
        *(len, bool, list, set, sorted, repr, hash, copy.copy, pickle.dumps, dict.fromkeys, OrderedDict.fromkeys),
        lambda view: [*reversed(view), *view, *view.mapping],
        lambda view: (2 in view, 2.0 in view, 7 in view, view.isdisjoint(view), view == view),
        lambda view: [] in view,
        lambda view: (view & view, view - view, view ^ view, {0}.union(view), {2}.issubset(view)),
        lambda view: (isinstance(view, KeysView), isinstance(view, Set)),
    ],
)
def test_functions_give_what_they_give_for_a_dict(view_of: Callable[[Any], Any], function: Any) -> None:
    assert outcome(function, view_of([3, 1, 2])) == outcome(function, keys_of([3, 1, 2]))


def test_oldest_protocol_of_pickle_gives_the_error_of_a_dict(view_of: Callable[[Any], Any]) -> None:
    with pytest.raises(TypeError, match="cannot pickle 'dict_keys' object"):
        pickle.dumps(view_of([1]), protocol=0)


def test_intersection_with_a_small_dict_visits_only_its_keys() -> None:
    class Key(int):
        def __hash__(self) -> int:
            hashed.append(int(self))
            return int(self)

    hashed: list[int] = []
    view = rows_of(map(Key, range(100))).index.keys()
    hashed.clear()
    assert keys_of([5, -1]) & view == ordered_keys_of([5, -1]) & view == view & keys_of([5, -1]) == {5}
    assert set(hashed) == {5} or not isinstance(view, DictKeys)


@pytest.mark.usefixtures("view_of")
def test_view_follows_its_dict_and_keeps_it() -> None:
    rows = rows_of([1, 2])
    view = rows.index.keys()
    rows.clear()
    rows.put(3, 0)
    del rows
    gc.collect(0)
    assert list(view) == [3]


def _refuse(value: object) -> None:
    raise TypeError(f"unknown type: {type(value)}")


@pytest.mark.parametrize("begin", [iter, reversed, lambda keys: keys.keys()])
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
