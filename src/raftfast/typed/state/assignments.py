"""Decides what a field holds after a command has assigned a value to it, from `since.KEPT_OBJECTS` on.

It holds the object itself, as in Python. But it gets a copy if the value

- is another field, unless that field gets a new value in the same command, as in a swap;
- holds a `defaultdict`, to which a local read would add a key on one member;
- is immutable, so that `self.status = "paid"` gives the member of an enum.

A constant of the program, which a command must not change, is replaced by a copy wherever the value has it.
"""

from __future__ import annotations

from collections import defaultdict
from contextlib import suppress
from functools import partial
from typing import Any

from raftfast.typed.values import walk
from raftfast.typed.values.encoding import MAX_STORED_DEPTH, Form
from raftfast.typed.values.outlines import outline_of
from raftfast.typed.values.shapes import DictLike, Refused

from .plan import Plan

__all__ = ["Assignments"]


class Assignments:
    """Serves one state."""

    def __init__(self, plan: Plan) -> None:
        self._plan = plan
        self.can_assign = partial(walk.Walk().can_assign, plan.constants.by_id)
        """Is quick, and tells of most values that they need no call of `assigned`."""
        self.originals: dict[str, Any] = {}
        """For each field to which the command number `_index` has assigned another field, the value of that one."""
        self._index = 0

    def assigned(self, name: str, value: Any, fields: dict[str, Any], index: int) -> Any:
        """Returns the new value of a field in the command number `index`. Raises Refused."""
        if index != self._index:
            self.originals.clear()
            self._index = index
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
        return value if constants.by_id.keys().isdisjoint(found.first) else constants.replace_in(outline, value)

    def _end_move(self, name: str, fields: dict[str, Any]) -> None:
        """After `self.old = self.now; self.now = []`, `old` has the original, whose parts an index may share."""
        self.originals.pop(name, None)
        other = next((other for other, original in self.originals.items() if original is fields[name]), None)
        if other is not None:
            original, encode = self.originals.pop(other), self._plan.fields[other].encode
            with suppress(Refused):  # the command has changed one of the two
                if encode(original) == encode(fields[other]):
                    fields[other] = original
