"""Follows the references between the parts of a value, including those in attributes that are no fields."""

from __future__ import annotations

import gc
import sys
from collections import Counter, deque
from copy import deepcopy
from typing import Any, TypeVar

_T = TypeVar("_T")

CONTAINERS = (dict, list, tuple, set, frozenset, deque)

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


def deep_copy(value: _T, opened: tuple[type, ...]) -> _T:
    """Returns a deep copy. If a part can't be copied, such as a lock, only those of the `opened` classes are."""
    try:
        return deepcopy(value)
    except TypeError:
        parts, _ = parts_of([value], opened)
        return deepcopy(value, {each: part for each, part in parts.items() if not isinstance(part, opened)})
