"""Decides what a field holds after a command has assigned a value to it, from `since.KEPT_OBJECTS` on.

It holds the object itself, as in Python. But it gets a copy if the value

- is another field, unless that field gets a new value in the same command, as in a swap;
- holds a `defaultdict`, to which a local read would add a key on one member;
- is immutable, so that `self.status = "paid"` gives the member of an enum.

A constant of the program, which a command must not change, is replaced by a copy wherever the value has it. Likewise,
`Order(status="paid")` gets the member of its enum.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Callable
from copy import copy as shallow_copy
from enum import Enum
from functools import partial
from itertools import starmap
from typing import Any

from raftfast.typed.values import walk
from raftfast.typed.values.encoding import MAX_STORED_DEPTH, Form
from raftfast.typed.values.losses import shapes_inside
from raftfast.typed.values.outlines import alternative_for, outline_of, part_of
from raftfast.typed.values.pieces import codec_of
from raftfast.typed.values.shapes import DictLike, Refused, Shape
from raftfast.typed.values.singles import is_plain_value
from raftfast.typed.values.walk_kinds import Kind, Path

from . import dispatch
from .plan import Plan


class Assignments:
    """Serves one state."""

    def __init__(self, plan: Plan) -> None:
        self._plan = plan
        self.can_assign = partial(walk.Walk().can_assign, plan.constants.by_id)
        """Is quick, and tells of most values that they need no call of `assigned`."""
        self.originals: dict[str, Any] = {}
        """For each field to which this command has assigned another field, the value of that one."""
        self._moves: dict[str, tuple[Any, Any, bytes]] = {}
        """For each field in which an original has replaced its copy: both, and the text that they had then."""
        self._is_end_due = False

    def assigned(self, name: str, value: Any, fields: dict[str, Any], executor: dispatch.Executor) -> Any:
        """Returns the new value of a field in the command that `executor` applies. Raises Refused."""
        form = self._plan.fields[name]
        is_field = any(each is value for each in fields.values())
        if is_field or isinstance(value, DictLike):
            new = form.codec.copy(dict(value) if type(value) is defaultdict else value, MAX_STORED_DEPTH)
        elif self.can_assign(self._plan.outlines[name], value, fields):  # the result must not depend on `originals`
            new = value
        else:
            new = self._checked(form, dict(value) if type(value) is defaultdict else value)
        self._end_move(name, fields)
        if is_field and not (isinstance(value, DictLike) or name in self._plan.large):
            if not self._is_end_due:
                self._is_end_due = True
                executor.after = partial(self._end_command, executor.after)
            self.originals[name] = value
        return new

    def _checked(self, form: Form, value: Any) -> Any:
        form.codec.encode(value, MAX_STORED_DEPTH)
        found = walk.Walk()
        outline = outline_of(form.shape)
        is_mutable = found.visit(outline, (), value)
        if not (is_mutable or found.attributes) or any(isinstance(each, defaultdict) for _, _, each in found.odd):
            return form.codec.copy(value, MAX_STORED_DEPTH)
        constants = self._plan.constants
        if not constants.by_id.keys().isdisjoint(found.first):
            value = constants.replace_in(outline, value)
        return _with_members(outline, value, found)

    def _end_move(self, name: str, fields: dict[str, Any]) -> None:
        """After `self.old = self.now; self.now = []`, `old` has the original, whose parts an index may share."""
        self.originals.pop(name, None)
        other = next((other for other, original in self.originals.items() if original is fields[name]), None)
        if other is not None:
            original, copy = self.originals.pop(other), fields[other]
            text = self._text(other, copy)
            if text and text == self._text(other, original):  # otherwise the command has changed one of the two
                fields[other] = original
                self._moves[other] = original, copy, text

    def _end_command(self, then: Callable[[Any], None] | None, state: Any) -> None:
        try:
            self._undo_moves(vars(state))
        finally:
            self._is_end_due = False
            self.originals.clear()
            self._moves.clear()
            if then is not None:  # last, because it counts the references to the values of a `LargeDict`
                then(state)

    def _undo_moves(self, fields: dict[str, Any]) -> None:
        """Gives a field its copy back if the command has changed that through a variable, after the move."""
        conflicts = []
        for name, (original, copy, text) in self._moves.items():
            if fields.get(name) is original and self._text(name, copy) != text:
                if self._text(name, original) == text:
                    fields[name] = copy
                else:
                    conflicts.append(name)
        if conflicts:
            raise RuntimeError(
                f"{self._plan.name}.{conflicts[0]} lacks the changes that the command has made through a variable. "
                "Take that variable after the assignment to the field from which the value came"
            )

    def _text(self, name: str, value: Any) -> bytes:
        """Returns nothing for a value of a wrong type."""
        try:
            return self._plan.fields[name].encode(value)
        except Refused:
            return b""


def _with_members(outline: walk.Outline, value: Any, found: walk.Walk) -> Any:
    """Puts members of enums in place of equal values, in a valid value that `found` has walked. Returns that value.

    Mutable parts change in place. An immutable one is replaced: it may be in another place too on this member alone.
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
        return outline.shape.adapter.fill(shallow_copy(value) if is_plain_value(type(value)) else value, parts | new)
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
        keys.append(_with_members(_key_of(outline), key, found))
    if isinstance(container, frozenset):
        return frozenset.__new__(type(container), keys)
    items = list(container.values()) if outline.kind == Kind.DICT else []
    container.clear()
    if outline.kind == Kind.SET:
        container.update(keys)
    for key, item in zip(keys, items, strict=False):  # `update` of a `Counter` would count the pairs
        container[key] = item
    return container
