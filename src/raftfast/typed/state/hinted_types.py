"""Gives single values in a valid value the types of their hints, such as the member of an enum for its value."""

from collections import defaultdict
from copy import copy as shallow_copy
from typing import Any

from raftfast.typed.details.outlines import alternative_for, part_of
from raftfast.typed.details.parts import with_parts
from raftfast.typed.values import walk
from raftfast.typed.values.encoding import MAX_STORED_DEPTH
from raftfast.typed.values.inner_shapes import shapes_inside
from raftfast.typed.values.pieces import codec_of
from raftfast.typed.values.singles import is_plain_value
from raftfast.typed.values.walk_kinds import Kind, Path

from .inspection import has_enum, with_keys


def with_members(outline: walk.Outline, value: Any, found: walk.Walk) -> Any:
    """Puts members of enums in place of equal values, in a valid value that `found` has walked. Returns that value.

    Mutable parts change in place. An immutable one is replaced: it may be in another place too on this member alone.
    """
    paths = [path for path, each, _ in found.odd if has_enum(each.shape)]
    for path, each, _ in found.keyed:
        key = _key_of(each).shape
        if any(map(has_enum, (key, *shapes_inside(key)))):
            paths.append(path)
    return converted(outline, value, paths) if paths else value


def _key_of(outline: walk.Outline) -> Any:
    return outline.key if outline.kind == Kind.DICT else outline.item


def converted(outline: Any, value: Any, paths: list[Path]) -> Any:
    """Gives some single values in a valid value the types of their hints. A path to a dict or set means its keys."""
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
        new[key] = converted(part_of(outline, value, key), parts[key], rest)
    record = outline.shape if outline.kind == Kind.RECORD else None
    return with_parts(shallow_copy(value) if record and is_plain_value(type(value)) else value, record, new)


def _with_converted_keys(outline: walk.Outline, container: Any) -> Any:
    keys = []
    for key in container:
        found = walk.Walk()
        found.visit(_key_of(outline), (), key)
        keys.append(with_members(_key_of(outline), key, found))
    return with_keys(container, keys)
