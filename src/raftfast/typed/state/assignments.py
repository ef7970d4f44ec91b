"""Decides what a field holds after a command has assigned a value to it, from `since.KEPT_OBJECTS` on.

It holds the object itself, as in Python. But it gets a copy if the value

- is another field, unless that field gets a new value in the same command, as in a swap;
- holds a `defaultdict`, to which a local read would add a key on one member;
- is immutable, so that `self.status = "paid"` gives the member of an enum.

A constant of the program, which a command must not change, is replaced by a copy wherever the value has it. Likewise,
`Order(status="paid")` gets the member of its enum.

From `since.ASSIGNED_DETAILS` on, a value needs no text (`inspection`), and a copy has its details (`copies`).
"""

from collections import defaultdict
from collections.abc import Callable
from functools import partial
from typing import Any, NamedTuple

from raftfast.typed.details.outlines import outline_at
from raftfast.typed.values import walk
from raftfast.typed.values.encoding import MAX_STORED_DEPTH, Form
from raftfast.typed.values.shapes import ABSENT, DictLike, Refused
from raftfast.version import since

from . import dispatch
from .copies import copy_of_constant, copy_without_details, detailed_copy, loses_nothing, plain_copy, written
from .hinted_types import with_members
from .inspection import Inspection
from .nesting import Recursion, is_tree, recursion_of
from .plan import Plan


class _Move(NamedTuple):
    """An original that has replaced its copy in a field, and what `_text` returned for each of them then."""

    original: Any
    copy: Any
    texts: tuple[bytes, bytes]


class Assignments:
    """Serves one state."""

    def __init__(self, plan: Plan) -> None:
        self._newest = self._plan = plan
        """The plan at the level of the running command."""
        self._is_usual = partial(walk.Walk(stops_early=True).can_assign, plan.constants.by_id)
        self._unwalked = {each for each in plan.outlines.values() if recursion_of(each) is Recursion.HIDDEN}
        self.can_assign: Callable[..., bool] = self._can_assign if self._unwalked else self._is_usual
        """Is quick, and tells of most values that they need no call of `assigned`."""
        self.originals: dict[str, Any] = {}
        """For each field to which this command has assigned another field, the value of that one."""
        self._texts: dict[str, tuple[bytes, bytes]] = {}
        """For those of them that have details: what `_text` returned for the original and its copy at first."""
        self._moves: dict[str, _Move] = {}
        self._is_end_due = False
        self._keeps_details = False
        """Whether the level of the running command is at least `since.ASSIGNED_DETAILS`."""

    def _can_assign(self, outline: walk.Outline, value: Any, fields: dict[str, Any]) -> bool:
        is_walkable = outline not in self._unwalked or is_tree(outline.shape, value)
        return is_walkable and self._is_usual(outline, value, fields)

    def assigned(self, name: str, value: Any, fields: dict[str, Any], executor: dispatch.Executor) -> Any:
        """Returns the new value of a field in the command that `executor` applies. Raises Refused."""
        form, outline = self._plan.fields[name], self._plan.outlines[name]
        self._plan = self._newest.at(executor.schema.level)
        self._keeps_details = executor.schema.level >= since.ASSIGNED_DETAILS
        is_field = any(each is value for each in fields.values())
        is_large = isinstance(value, DictLike)
        given = dict(value.items()) if type(value) is defaultdict or (is_large and self._keeps_details) else value
        has_details = False
        if (is_field or is_large) and not self._keeps_details:
            new = form.codec.copy(given, MAX_STORED_DEPTH)
        elif is_field or is_large:
            if has_details := (new := copy_without_details(self._plan, form.shape, given)) is ABSENT:
                new = detailed_copy(self._plan, form.shape, given)
        elif self._keeps_details and not is_tree(form.shape, given):
            new = self._inspected(form, given, fields[name])
        elif self._is_usual(outline, value, fields):  # the result must not depend on `originals`
            new = value
        else:
            new = self._checked(form, given, fields[name], executor.schema.level)
        self._end_move(name, fields)
        if is_field and not (is_large or name in self._plan.large):
            if not self._is_end_due:
                self._is_end_due = True
                executor.after = partial(self._end_command, executor.after)
            self.originals[name] = value
            if has_details:
                self._texts[name] = self._text(name, value), self._text(name, new)
        return new

    def _checked(self, form: Form, value: Any, old: Any, level: int) -> Any:
        """Does in compiled code what `_inspected` does, if the value has a text."""
        try:
            form.codec.encode(value, MAX_STORED_DEPTH)
        except Refused:
            if not self._keeps_details:
                raise
            return self._inspected(form, value, old)
        found = walk.Walk()
        outline = outline_at(form.shape, level)
        is_mutable = found.visit(outline, (), value)
        has_defaultdict = any(isinstance(each, defaultdict) for _, _, each in found.odd)
        if has_defaultdict or not (is_mutable or found.attributes):
            if not self._keeps_details or loses_nothing(form.shape, value):
                return form.codec.copy(value, MAX_STORED_DEPTH)
            return detailed_copy(self._plan, form.shape, value)
        constants = self._plan.constants
        if not constants.by_id.keys().isdisjoint(found.first):
            copy = partial(copy_of_constant, self._plan) if self._keeps_details else plain_copy
            value = constants.replace_in(outline, value, copy)
        return with_members(outline, value, found)

    def _inspected(self, form: Form, value: Any, old: Any) -> Any:
        inspection = Inspection(self._plan, partial(copy_of_constant, self._plan), form.shape, value, old)
        return detailed_copy(self._plan, form.shape, value) if inspection.defaultdicts else inspection.finish()

    def _end_move(self, name: str, fields: dict[str, Any]) -> None:
        """After `self.old = self.now; self.now = []`, `old` has the original, whose parts an index may share."""
        if not self.originals:
            return
        self.originals.pop(name, None)
        self._texts.pop(name, None)
        other = next((other for other, original in self.originals.items() if original is fields[name]), None)
        if other is not None:
            original, copy = self.originals.pop(other), fields[other]
            texts = self._text(other, original), self._text(other, copy)
            unchanged = self._texts.pop(other, texts[::-1])
            if all(texts) and texts == unchanged:  # otherwise the command has changed one of the two
                fields[other] = original
                self._moves[other] = _Move(original, copy, texts)

    def _end_command(self, then: Callable[[Any], None] | None, state: Any) -> None:
        try:
            self._undo_moves(vars(state))
        finally:
            self._is_end_due = False
            self.originals.clear()
            self._texts.clear()
            self._moves.clear()
            if then is not None:  # last, because it counts the references to the values of a `LargeDict`
                then(state)

    def _undo_moves(self, fields: dict[str, Any]) -> None:
        """Gives a field its copy back if the command has changed that through a variable, after the move."""
        conflicts = []
        for name, (original, copy, texts) in self._moves.items():
            if fields.get(name) is original and self._text(name, copy) != texts[1]:
                if self._text(name, original) == texts[0]:
                    fields[name] = copy
                else:
                    conflicts.append(name)
        if conflicts:
            raise RuntimeError(
                f"{self._plan.name}.{conflicts[0]} lacks the changes that the command has made through a variable. "
                "Take that variable after the assignment to the field from which the value came"
            )

    def _text(self, name: str, value: Any) -> bytes:
        """Returns bytes that change with the value, or nothing if it can't be written."""
        form = self._plan.fields[name]
        try:
            if self._keeps_details and not loses_nothing(form.shape, value):
                return b"".join(written(self._plan, form.shape, value))
            return form.encode(value)
        except Refused:
            return b""
