"""Stores a value of an atomic state as its text, or not at all."""

from collections import deque
from collections.abc import Callable
from datetime import datetime
from typing import Any

from raftfast.hot import batch
from raftfast.typed.details.derived import LiveRecords
from raftfast.typed.details.outlines import outline_of, possible
from raftfast.typed.large_dict.references import CONTAINERS, deep_copy
from raftfast.typed.state.nesting import Recursion, is_tree, recursion_of
from raftfast.typed.state.plan import Plan
from raftfast.typed.values import walk
from raftfast.typed.values.builtin_types import LOST_RULES, has_lost_rules
from raftfast.typed.values.encoding import MAX_STORED_DEPTH, Form
from raftfast.typed.values.inner_shapes import shapes_inside
from raftfast.typed.values.pieces import codec_of
from raftfast.typed.values.shapes import PathKey, Refused, Shape, TooLarge
from raftfast.typed.values.walk_kinds import Kind, Path

from .attributes import AtomicAttributes

MAX_BYTES = batch.MAX_COMMAND_BYTES
"""No row and no field may grow beyond it. A text repeats each shared part, so a small value may have an endless one."""

_ANY_SIZE = 1 << 40


class Stored:
    """Serves the values of one field, or the keys or the values of one `LargeDict`."""

    def __init__(self, plan: Plan, name: str, records: LiveRecords, part: Shape | None = None) -> None:
        """`part` is the shape of those keys or values. `records` has what the running command has seen."""
        self._form = plan.fields[name]
        self._records = records
        self._stored_records = LiveRecords(AtomicAttributes(plan, counts_unsupported=False))
        self._shape = self._form.shape if part is None else part
        self._opened = (*CONTAINERS, *{record.kind: None for record in self._form.builder.records})
        self.where = f"{plan.name}.{name}"
        self.codec = codec_of(self._shape)
        self.depth = MAX_STORED_DEPTH - (part is not None)
        self.outline = outline_of(self._shape)
        self.derives = any(record.adapter.derive for record in self._form.builder.records)
        """Whether reading a value runs code of its records, which may give them further attributes."""
        self._has_times = _has_times(self._shape)

    def text_of(self, value: Any, size_before: int = 0, *, is_stored: bool = False) -> bytes:
        """Raises Refused if the text would lose more than which parts are one object, or if it has grown too large."""
        limit = max(MAX_BYTES, size_before)
        try:
            text: bytes | None = self.codec.encode(value, self.depth, limit)
        except TooLarge:
            text = None
        if text is None or len(text) > limit:  # the twins raise TooLarge at different sizes
            raise Refused(
                f"would have more than {MAX_BYTES:,} bytes: divide it among the keys of a LargeDict", ValueError
            )
        self._check(self.outline, value, is_stored)
        return text

    def text_of_stored(self, value: Any) -> bytes:
        """Does that for a value of the state. It may have any size, unless its text may be exponential.

        It may also have what no snapshot keeps, because a member that has restored one must get the same result.
        """
        return self.text_of(value, _ANY_SIZE if recursion_of(self.outline) is Recursion.NONE else 0, is_stored=True)

    def size_of_stored(self, value: Any) -> int:
        """Returns the bytes of that text, or 0 if there is none."""
        try:
            return len(self.text_of_stored(value))
        except Refused:
            return 0

    def _check(self, outline: walk.Outline, value: Any, is_stored: bool) -> None:
        found = walk.Walk()
        found.visit(outline, (), value)
        for path, hint, odd in found.odd:
            is_record = any(each.kind == Kind.RECORD and isinstance(odd, each.cls) for each in possible(hint))
            if is_record or isinstance(odd, dict | list | set | deque):
                raise self._at(
                    path, f"is a {type(odd).__name__}, and would be stored as its hint says: change one of them"
                )
        if found.odd and not is_stored:
            self._check_zones(found)
        records = self._stored_records if is_stored else self._records
        if found.attributes and records.has_changed(outline, value):
            path, name = records.first_changed(outline, value)
            raise self._at(path, f"would lose {name}, which is no field: make it a field or a property")
        for _, outer, container in found.keyed:
            for key in container:
                self._check(outer.key if outer.kind == Kind.DICT else outer.item, key, is_stored)

    def check_assigned(self, value: Any) -> None:
        """Raises Refused for a time zone that would be lost. An assignment may copy it away before the command ends."""
        if self._has_times and is_tree(self._shape, value):
            self._check_assigned(self.outline, value)

    def _check_assigned(self, outline: walk.Outline, value: Any) -> None:
        found = walk.Walk()
        found.visit(outline, (), value)
        self._check_zones(found)
        for _, outer, container in found.keyed:
            for key in container:
                self._check_assigned(outer.key if outer.kind == Kind.DICT else outer.item, key)

    def _check_zones(self, found: walk.Walk) -> None:
        for path, hint, odd in found.odd:
            if hint.cls is datetime and _loses_zone(odd):
                raise self._at(path, f"would lose {LOST_RULES}", ValueError)

    def _at(self, path: Path, reason: str, kind: type[Exception] = TypeError) -> Refused:
        refused = Refused(reason, kind)
        refused.path = self.steps_of(path)[::-1]
        return refused

    def steps_of(self, path: Path) -> list[str | int | PathKey]:
        """Returns the path of a walk as an error has it. Each step that is no field may be a key of the user."""
        fields = {name for record in self._form.builder.records for name in record.fields}
        return [step if step in fields else PathKey(step[0] if type(step) is tuple else step) for step in path]

    def decode(self, text: bytes) -> Any:
        """Returns a new value for the state."""
        return self.codec.decode(text, self.depth)

    def for_command(self, text: bytes) -> Any:
        """Returns a new value for a command."""
        value = self.decode(text)
        if self.derives:
            self.remember(value, True)
        return value

    def remember(self, value: Any, is_decoded: bool) -> None:
        """Notes the attributes that a value has from its own code. They are derived again, so they may get outdated."""
        if is_decoded or is_tree(self._shape, value):
            self._records.remember(self.outline, value, is_decoded)

    def copy_of_stored(self, value: Any) -> tuple[Any, bytes]:
        """Returns a value for a command, and its text.

        A value from before the state was atomic may have no text. Its copy is whole, so that a command can replace it.
        """
        try:
            text = self.text_of_stored(value)
        except Refused:
            return deep_copy(value, self._opened), b""
        return self.for_command(text), text

    def error(self, refused: Refused, step: str = "", *, shows_keys: bool = True) -> Exception:
        """Returns the TypeError or ValueError for a refused value. `step` leads into a `LargeDict`."""
        return self._form.error(refused, self.where + step, shows_keys=shows_keys)


def _has_times(shape: Shape) -> bool:
    return any(datetime in each.kinds for each in (shape, *shapes_inside(shape)))


def _loses_zone(value: object) -> bool:
    """A command that makes a time with pytz may `normalize` it in a later one, which needs the rules."""
    return isinstance(value, datetime) and has_lost_rules(value, allows_pytz=False)


def copy_of_single(form: Form) -> Callable[[Any, int], Any]:
    """Returns the function that copies what a command assigns to a field with a single value. It raises Refused."""
    copy: Callable[[Any, int], Any] = form.codec.copy

    def copy_time(value: Any, depth: int) -> Any:
        new = copy(value, depth)
        if new is not None and new.tzinfo is not value.tzinfo and _loses_zone(value):
            raise Refused(f"would lose {LOST_RULES}", ValueError)
        return new

    return copy_time if _has_times(form.shape) else copy


def is_immutable(outline: walk.Outline) -> bool:
    """Returns whether no value of a type can change. A frozen record may still have further attributes that do."""
    seen = {outline}
    left = [outline]
    while left:
        each = left.pop()
        if each.is_mutable or each.derives or each.attributes is not None:
            return False
        inner = {part for part in (each.key, each.item, *each.parts) if part is not None} - seen
        seen |= inner
        left += inner
    return True
