"""Follows the references between the parts of a value, including those in attributes that are no fields."""

import gc
import sys
import weakref
from collections import Counter, deque
from contextlib import suppress
from copy import copy, deepcopy
from inspect import ismemberdescriptor
from typing import Any

from .row_types import Kept

CONTAINERS = (dict, frozendict, list, tuple, set, frozenset, deque)

_MAX_UNLINKED = 30
"""So many records in a chain leave `deepcopy` enough of the stack."""

_RANKS: dict[type, int] = {tuple: 1, frozenset: 2}
"""A hash may read other records, then tuples, and then frozensets. So a copy gets those before its other parts."""

_SCALARS = {type(None), bool, int, float, str, type}


def parts_of(roots: list[Any], opened: tuple[type, ...]) -> tuple[dict[int, Any], Counter[int]]:
    """Returns by `id` the roots and all that they lead to through these classes, and the references on that way."""
    parts = {id(root): root for root in roots}
    references: Counter[int] = Counter()
    while roots := [each for each in roots if isinstance(each, opened)]:
        found = [each for each in gc.get_referents(*roots) if type(each) not in _SCALARS]
        references.update(map(id, found))
        new = {id(each): each for each in found if id(each) not in parts}
        parts |= new
        roots = list(new.values())
    return parts, references


def held_parts(values: dict[Any, Any], key: Any, known: int, opened: tuple[type, ...]) -> dict[int, Any]:
    """Returns by `id` the parts of `values[key]` that other objects may lead to. The value has `known` references.

    It may return too many, but never too few. The garbage collector finds unused cycles in the same way.
    """
    parts, references = parts_of([values[key]], opened)
    references[id(values[key])] += known
    parts[0] = []  # it shows how many references the counting itself adds
    *counts, unused = map(sys.getrefcount, parts.values())
    held = [parts[each] for each, count in zip(parts, counts, strict=False) if count - unused > references[each]]
    return parts_of(held, opened)[0]


def is_held_elsewhere(row: Kept[Any]) -> bool:
    """Returns whether anything but a row may refer to its value, or to the `__dict__` of that value."""
    parts: list[object] = [[], row.value]  # the first shows how many references the counting itself adds
    if hasattr(row.value, "__dict__"):
        parts.append(vars(row.value))
    unused, *counts = map(sys.getrefcount, parts)
    return max(counts) > unused + 1 or weakref.getweakrefcount(row.value) > 0


def deep_copy[T](value: T, opened: tuple[type, ...]) -> T:
    """Returns a deep copy. If a part can't be copied, such as a lock, only those of the `opened` classes are."""
    parts, references = parts_of([value], opened)
    references[id(value)] += 1
    records = [each for each in parts.values() if isinstance(each, opened) and not isinstance(each, CONTAINERS)]
    if len(records) <= _MAX_UNLINKED and all(references[id(each)] == 1 for each in records):
        records = []
    try:
        return _copied(value, records, {})
    except TypeError:
        return _copied(value, records, {each: part for each, part in parts.items() if not isinstance(part, opened)})


def _copied[T](value: T, records: list[Any], memo: dict[int, Any]) -> T:
    """Copies these records one by one. `deepcopy` would recurse along a chain, and hash empty records in a cycle."""
    memo |= {id(each): copy(each) for each in records}
    places = [place for each in reversed(records) for place in _places(each, memo[id(each)])]
    places.sort(key=lambda place: 0 if id(place[2]) in memo else _RANKS.get(type(place[2]), 3))
    for put, where, part in places:
        put(where, deepcopy(part, memo))
    return deepcopy(value, memo)


def _places(record: Any, new: Any) -> list[tuple[Any, Any, Any]]:
    """Returns for each attribute of a record a function that sets it in the copy, and both its arguments."""
    if new is record:  # its `__copy__` says that it never changes
        return []
    attributes = getattr(record, "__dict__", {})
    places = [(vars(new).__setitem__, name, part) for name, part in list(attributes.items())]
    for base in type(record).__mro__:
        for name, slot in vars(base).items():
            if ismemberdescriptor(slot) and name not in ("__dict__", "__weakref__"):
                with suppress(AttributeError):  # the slot is empty
                    places.append((slot.__set__, new, slot.__get__(record)))
    return [place for place in places if type(place[2]) not in _SCALARS]
