"""Puts the member of an enum in place of an equal value under its hint, as `Status.PAID` for `"paid"`."""

from __future__ import annotations

from collections import defaultdict
from copy import copy
from enum import Enum
from itertools import starmap
from typing import Any

from . import walk
from .hints import MAX_STORED_DEPTH
from .losses import shapes_inside
from .outlines import alternative_for, part_of
from .pieces import codec_of
from .shapes import Shape
from .singles import is_plain_value
from .walk_kinds import Kind, Path


def with_members(outline: walk.Outline, value: Any, found: walk.Walk) -> Any:
    """Converts a valid value that `found` has walked, and returns it. Mutable parts change in place.

    An immutable part is replaced, because it may be in another place too on this member alone.
    """
    paths = [path for path, each, _ in found.odd if _is_enum(each.shape)]
    for path, each, _ in found.keyed:
        key = _key_of(each).shape
        if any(map(_is_enum, (key, *shapes_inside(key)))):
            paths.append(path)
    return _converted(outline, value, paths) if paths else value


def _is_enum(shape: Shape) -> bool:
    return any(issubclass(kind, Enum) for kind in shape.kinds)


def _key_of(outline: walk.Outline) -> Any:
    return outline.key if outline.kind == Kind.DICT else outline.item


def _converted(outline: Any, value: Any, paths: list[Path]) -> Any:
    """Each path leads to a single value, or to a dict or set with such values in its keys."""
    outline = alternative_for(outline, value)
    if outline.kind <= Kind.CLOSED:
        return codec_of(outline.shape).copy(value, MAX_STORED_DEPTH)
    if () in paths:
        value = _with_converted_keys(outline, value)
    inside = defaultdict(list)
    for path in filter(None, paths):
        inside[path[0]].append(path[1:])
    parts = outline.shape.adapter.values(value) if outline.kind == Kind.RECORD else value
    keys = list(value) if tuple in map(type, inside) else []
    new = {}
    for step, rest in inside.items():
        key = keys[step[0]] if type(step) is tuple else step
        new[key] = _converted(part_of(outline, value, key), parts[key], rest)
    if outline.kind == Kind.RECORD:
        return outline.shape.adapter.fill(copy(value) if is_plain_value(type(value)) else value, parts | new)
    if isinstance(value, tuple):
        return tuple.__new__(type(value), starmap(new.get, enumerate(value)))
    for key, part in new.items():
        value[key] = part
    return value


def _with_converted_keys(outline: walk.Outline, container: Any) -> Any:
    keys = []
    for key in container:
        found = walk.Walk()
        found.visit(_key_of(outline), (), key)
        keys.append(with_members(_key_of(outline), key, found))
    if isinstance(container, frozenset):
        return frozenset.__new__(type(container), keys)
    items = list(container.values()) if outline.kind == Kind.DICT else []
    container.clear()
    if outline.kind == Kind.SET:
        container.update(keys)
    for key, item in zip(keys, items, strict=False):  # `update` of a `Counter` would count the pairs
        container[key] = item
    return container
