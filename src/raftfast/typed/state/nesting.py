"""Tells the values that compiled code can take as trees from those whose records refer to each other.

A text has a record once for each path to it. So writing a graph may take exponential time, or find no end.
Each answer here depends on the value alone, and so is the same on all members.
"""

from collections import deque
from enum import Enum, auto
from functools import lru_cache
from graphlib import CycleError, TopologicalSorter
from typing import Any

from raftfast.typed.details.classes import Classes
from raftfast.typed.details.outlines import outline_of
from raftfast.typed.values import walk
from raftfast.typed.values.hints import MAX_STORED_DEPTH
from raftfast.typed.values.pieces import codec_of
from raftfast.typed.values.shapes import DictLike, Refused, Shape, TooLarge
from raftfast.typed.values.unions import UnionShape
from raftfast.typed.values.walk_kinds import SCALARS

_MAX_TRIED_BYTES = 30_000
"""The text of a value that no walk can judge. The pure codec writes that much in a few milliseconds."""


class Recursion(Enum):
    """How a type contains itself."""

    NONE = auto()
    WALKED = auto()
    """A walk notices if two paths lead to one value."""
    HIDDEN = auto()
    """A walk would follow each path: it forgets immutable values, and writes a value to choose among rivals."""


@lru_cache(maxsize=1024)
def recursion_of(outline: walk.Outline) -> Recursion:
    """Returns how the type of an outline, or one inside it, contains itself."""
    inner: dict[walk.Outline, list[walk.Outline]] = {}
    left = [outline]
    while left:
        if (each := left.pop()) not in inner:
            inner[each] = [part for part in (each.key, each.item, *each.parts) if part is not None]
            left += inner[each]
    if not _has_cycle(inner):
        return Recursion.NONE
    has_rivals = any(isinstance(each.shape, UnionShape) and each.shape.has_rivals for each in inner)
    is_hidden = has_rivals or _has_cycle({each: parts for each, parts in inner.items() if not each.is_mutable})
    return Recursion.HIDDEN if is_hidden else Recursion.WALKED


def _has_cycle(graph: dict[walk.Outline, list[walk.Outline]]) -> bool:
    try:
        TopologicalSorter(graph).prepare()
    except CycleError:
        return True
    return False


def is_tree(shape: Shape, value: Any) -> bool:
    """Returns True if it is surely quick to walk a value and to try its text."""
    outline = outline_of(shape)
    recursion = recursion_of(outline)
    if recursion is Recursion.WALKED:
        found = walk.Walk(stops_early=True)
        found.visit(outline, (), value)
        return not (found.has_stopped or found.shared or found.keyed)
    if recursion is Recursion.HIDDEN:
        try:  # the twins notice the limit at different sizes, so the length decides
            return len(codec_of(shape).encode(value, MAX_STORED_DEPTH, _MAX_TRIED_BYTES)) <= _MAX_TRIED_BYTES
        except Refused, TooLarge:
            return False
    return True


def is_endless(classes: Classes, value: Any, skipped: Any) -> bool:
    """Returns whether a value has a cycle, or is deeper than any text. It does not look into the record `skipped`."""
    heights: dict[int, tuple[int, Any]] = {id(skipped): (0, skipped)}
    too_high = MAX_STORED_DEPTH + 1

    def height(value: Any, depth: int) -> int:
        if id(value) in heights:
            return heights[id(value)][0]
        if (parts := _parts_of(classes, value)) is None:
            return 0
        if depth == too_high:
            return too_high
        heights[id(value)] = too_high, value  # for a cycle
        highest = 1
        for part in parts:
            if type(part) not in SCALARS and (highest := max(highest, 1 + height(part, depth + 1))) >= too_high:
                break
        heights[id(value)] = highest, value
        return highest

    return height(value, 1) >= too_high


def _parts_of(classes: Classes, value: Any) -> Any:
    """Returns None for a single value."""
    if (record := classes.record_of(type(value))) is not None:
        return record.adapter.values(value).values()
    if isinstance(value, dict | DictLike) or (isinstance(value, frozendict) and classes.are_whole):
        return (*value, *value.values())  # type: ignore[misc, union-attr]
    return value if isinstance(value, list | tuple | set | frozenset | deque) else None
