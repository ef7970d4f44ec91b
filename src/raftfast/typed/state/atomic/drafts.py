"""What an atomic command sees of a `LargeDict`: the stored rows, and its own changes in the order of a dict."""

from collections.abc import Callable, Iterator
from itertools import chain, filterfalse, tee
from typing import Any

from raftfast.typed.details.derived import LiveRecords
from raftfast.typed.large_dict.pages import RowPages
from raftfast.typed.state.plan import Plan
from raftfast.typed.values import codec, walk
from raftfast.typed.values.shapes import ABSENT, Refused
from raftfast.typed.values.walk_kinds import Kind

from . import steps
from .stored import MAX_BYTES, Stored


class RowRules:
    """What all drafts of one field need."""

    def __init__(self, plan: Plan, name: str, records: LiveRecords, check_alone: Callable[[str, Any], None]) -> None:
        """`check_alone` gets the field and the key of a stored object, and raises if that shares a part."""
        self.name = name
        self.form = form = plan.large[name]
        self.check_alone = check_alone
        self.keys = Stored(plan, name, records, form.row_format.key_outline.shape)
        self.values = Stored(plan, name, records, form.row_format.outline.shape)
        keys = self.keys.outline
        self.key_class = keys.cls if keys.kind == Kind.SINGLE and keys.cls in (str, int) else None
        """A key of this class is read as it was written."""
        self.encode_key = form.row_format.keys.encode
        self.separator = form.row_format.separator
        self.encode_value = form.row_format.values.encode
        self.outline = form.row_format.outline
        self.are_plain = walk.Walk().are_plain
        self.depth = form.row_format.depth
        self.limit = MAX_BYTES
        self.constants = plan.constants.by_id
        self.on_live = self.values.remember if self.values.derives else None


class RowDraft(steps.Draft):
    """Has all that `LargeDict` and `Index` ask of open pages."""

    __slots__ = ()

    rules: RowRules

    thread = 0
    is_detached = False
    update = RowPages.update

    def is_open(self) -> bool:
        return True

    def row(self, key: Any) -> Any:
        """Returns the stored row, from which the indexes have their entries."""
        return self.base.row(key)

    def on_blocking(self) -> None:
        self.pages.on_blocking()

    def pop_last(self) -> tuple[Any, Any]:
        if (key := next(reversed(self), ABSENT)) is ABSENT:
            raise KeyError("popitem(): dictionary is empty")
        value = self.get(key)
        self.delete(key)
        if self.added:  # closes the gap, which each later call would have to skip
            self.added[self.added.popitem()[0]] = None
        return key, value

    def clear(self) -> None:
        self.release()
        self.read_from(self.rules.form.of(())._pages)
        self.changes += 1

    def leave(self) -> None:
        """Goes on as a plain dict of the command, because the field gets another one."""
        live = dict(self.live)
        self.release()
        self.live = live

    # ------------------------------------------------------------------ loops

    def __iter__(self) -> Iterator[Any]:
        return self._checked(chain(self._stored_keys(reverse=False), self.added), self.changes)

    def __reversed__(self) -> Iterator[Any]:
        return self._checked(chain(reversed(self.added), self._stored_keys(reverse=True)), self.changes)

    def _stored_keys(self, *, reverse: bool) -> Iterator[Any]:
        """Without `ends`, a loop that deletes the first or the last key would be quadratic."""
        keys: Iterator[Any] = reversed(self.base.index) if reverse else iter(self.base.index)
        if not self.gone:
            return keys
        if self.ends is None:
            self.ends = {}
        end = self.ends.setdefault(reverse, tee(keys, 1)[0])
        while next(tee(end, 1)[0], ABSENT) in self.gone:
            next(end)
        return filterfalse(self.gone.__contains__, tee(end, 1)[0])

    def _checked(self, keys: Iterator[Any], changes: int) -> Iterator[Any]:
        while changes == self.changes:
            if (key := next(keys, ABSENT)) is ABSENT:
                return
            yield key
        raise RuntimeError("dictionary changed size during iteration")

    # ------------------------------------------------------------------ rare values

    def _copy_of_kept(self, key: Any, value: Any) -> Any:
        self.rules.check_alone(self.rules.name, key)
        return self.rules.values.copy_of_stored(value)[0]

    def _copy_of_constant(self, key: Any, value: Any) -> Any:
        values = self.rules.values
        try:
            return values.for_command(values.text_of(value))
        except Refused as refused:
            raise values.error(refused, _step_to(key)) from None

    def _stored_key(self, key: Any) -> tuple[Any, bytes]:
        """Returns the key that a restore would give, and the beginning of its row."""
        keys = self.rules.keys
        try:
            text = keys.text_of(key)
            stored = keys.decode(text)
            if stored != key or hash(stored) != hash(key):
                raise Refused("would be another one after a restart", ValueError)
        except Refused as refused:
            raise keys.error(refused, ": a key") from None
        return stored, text + self.rules.separator

    def _checked_text(self, key: Any, value: Any, old: Any) -> bytes:
        values = self.rules.values
        try:
            text = values.text_of(value, self._size_of(old))
        except Refused as refused:
            raise values.error(refused, _step_to(key)) from None
        return text if self.pages.pending is None else self.pages.encode_value(value, values.depth)

    def _size_of(self, row: Any) -> int:
        """Returns the bytes of the value in a row. Another member may have that row as an object, or as a text."""
        if type(row) is bytes:
            return len(row) and len(row) - codec.cut(row, 0, len(row), 0) - 1
        return self.rules.values.size_of_stored(row.value)


def _step_to(key: Any) -> str:
    """The text of another key could differ between members, and a command may store the error."""
    return f"[{key!r:.80}]" if type(key) in (str, int) else "[...]"
