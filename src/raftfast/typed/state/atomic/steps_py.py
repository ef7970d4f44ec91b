"""The usual steps of an atomic command. The pure twin of `steps_c`.

`Draft` and `Changes` are the base classes of `RowDraft` and `Work`, whose methods handle what is rare, and make all
errors.
"""

import threading as _threading
from collections.abc import Callable, Iterator
from typing import Any

from raftfast.typed.values import codec as _codec
from raftfast.typed.values.shapes import ABSENT, DictLike, Refused, TooLarge

__all__ = ["Changes", "Draft", "Field", "OnStandIn"]


class Draft:
    """Stands for the pages of a `LargeDict` during one command. They stay as they are until `publish`."""

    def __init__(self, rules: Any, pages: Any, view: Any) -> None:
        """`rules` are the field's `RowRules`. `view` is a new `LargeDict`, which the command gets."""
        self.rules = rules
        self.pages = pages
        self.view = view
        self.changes = 0
        """Grows with each key that is added or deleted, so that a loop can notice it."""
        self.count = 0
        self.size = 0
        """The number and the bytes of the rows that were decoded."""
        self._rows: list[tuple[Any, bytes]] = []
        self._was_detached = pages.is_detached
        if self._was_detached:  # a test may have changed values without a command
            pages.close()
            pages.is_detached = False
        self.read_from(pages)
        view._pages = self

    def read_from(self, base: Any) -> None:
        """Begins with the rows of `base`. That is `pages`, or an empty dict if the command has cleared those."""
        self.base = base
        self.live: dict[Any, Any] = base.live
        """The values that the command has read or assigned. The indexes of `base` look for them in this very dict."""
        self.gone: dict[Any, None] = {}
        """The keys of `base` that the command has deleted, also if it has added them again."""
        self.added: dict[Any, None] = {}
        self.ends: dict[bool, Iterator[Any]] | None = None
        """For each direction, an iterator of `base` that has passed the deleted keys at that end."""
        self.indexes = base.indexes
        if self.indexes is not None:
            self.indexes.begin()

    @property
    def index(self) -> Any:
        """The keys, as pages have them."""
        return self

    def has(self, key: Any) -> bool:
        return key in self.live or (key in self.base.index and key not in self.gone)

    def __contains__(self, key: Any) -> bool:
        return self.has(key)

    def __len__(self) -> int:
        return len(self.base.index) - len(self.gone) + len(self.added)

    def get(self, key: Any) -> Any:
        """Returns the live value of a key. Raises KeyError."""
        value = self.live.get(key, ABSENT)
        if value is ABSENT:
            if key in self.gone or not (row := self.base.row(key)):
                raise KeyError(key)
            if type(row) is bytes:
                value = self.base.copy_of(row)
                if self.rules.on_live is not None:
                    self.rules.on_live(value, True)
            else:
                value = self._copy_of_kept(key, row.value)
            self.count += 1
            self.size += len(row)
            self.live[key] = value
        if self.indexes is not None:
            self.indexes.used[key] = None
        return value

    def put(self, key: Any, value: Any) -> None:
        is_new = not self.has(key)
        if id(value) in self.rules.constants:
            value = self._copy_of_constant(key, value)
        elif self.rules.on_live is not None:
            self.rules.on_live(value, False)
        if is_new:
            self.added[key] = None
            self.changes += 1
        self.live[key] = value
        if self.indexes is not None:
            self.indexes.used[key] = None

    def delete(self, key: Any) -> None:
        """Raises KeyError."""
        if not self.has(key):
            raise KeyError(key)
        self.live.pop(key, None)
        if self.added.pop(key, ABSENT) is ABSENT:
            self.gone[key] = None
        self.changes += 1
        if self.indexes is not None:
            self.indexes.used[key] = None

    def prepare(self) -> None:
        """Writes the rows, and changes nothing. Raises TypeError or ValueError."""
        rules = self.rules
        if self.indexes is not None:
            self.indexes.let_go()  # its references would make each value look shared
        are_plain = self.pages.pending is None and rules.are_plain(rules.outline, self.live)
        for key, value in self.live.items():
            if key not in self.added:
                old = self.base.row(key)
                if type(old) is bytes:
                    head = old[: _codec.cut(old, 0, len(old), 0) + 1]
                else:
                    head = old.head or self._stored_key(key)[1]
                if (row := head + self._text(key, value, old, are_plain)) != old:
                    self._rows.append((key, row))
        for key in self.added:
            stored, head = self._stored_key(key)
            self._rows.append((stored, head + self._text(key, self.live[key], b"", are_plain)))

    def _text(self, key: Any, value: Any, old: Any, is_plain: bool) -> bytes:
        rules = self.rules
        if is_plain:
            try:
                text: bytes = rules.encode_value(value, rules.depth, rules.limit)
                if len(text) <= rules.limit:
                    return text
            except Refused, TooLarge:
                pass  # the error needs the name of the field
        return self._checked_text(key, value, old)

    def publish(self) -> None:
        """Follows `prepare`. It runs no code of the user, except to hash and compare keys."""
        if self.base is not self.pages:
            self.release()
            self.pages.publish(None, self._rows)
        elif self._rows or self.gone:
            self.live.clear()
            self.pages.publish(self.gone, self._rows)
            self.indexes = None  # `pages` has finished them

    def release(self) -> None:
        """Gives `base` back as it was."""
        self.live.clear()
        self.live = {}
        if self.indexes is not None:
            indexes, self.indexes = self.indexes, None
            indexes.finish(self.base)

    def close(self) -> None:
        """Forgets what was not published. A view that is still held, as by a traceback, is a reader from now on."""
        self.release()
        self.changes += 1
        self.base, self.ends = self.pages, None
        self.gone.clear()
        self.added.clear()
        self._rows.clear()
        self.pages.is_detached = self._was_detached
        self.view._pages = self.pages

    def _copy_of_kept(self, key: Any, value: Any) -> Any:
        raise NotImplementedError

    def _copy_of_constant(self, key: Any, value: Any) -> Any:
        raise NotImplementedError

    def _stored_key(self, key: Any) -> tuple[Any, bytes]:
        raise NotImplementedError

    def _checked_text(self, key: Any, value: Any, old: Any) -> bytes:
        raise NotImplementedError


class Changes:
    """What the running command of one state has changed."""

    def __init__(
        self,
        state: Any,
        used: dict[str, Any],
        singles: dict[str, Callable[[Any, int], Any]],
        large: dict[str, Any],
        makers: tuple[Callable[..., Any], Callable[[], Any]],
        limits: tuple[int, int, int],
    ) -> None:
        """`singles` has the `copy` of a codec for each field with a single value, and `large` the `RowRules` of each
        `LargeDict`. `makers` return a draft and its view. `limits` are the depth of a value, and the number and the
        bytes of the rows that a command may decode without a warning.
        """
        self.state = state
        self.stand_in: Any = None
        self.thread = 0
        """The thread of the running command, or 0 between commands."""
        self.used = used
        """The values and views that the command has got or assigned, except single values."""
        self.new: dict[str, Any] = {}
        """The values that `end` gives to the fields."""
        self.drafts: list[Any] = []
        self.is_usual = True
        """Whether the command has used only single values and rows. Otherwise `end` calls `_prepare` and `_forget`."""
        self.report: Callable[[Any, int, int], None] | None = None
        self.ending = self.end
        self._fields = vars(state)
        self._singles = singles
        self._large = large
        self._new_draft, self._new_view = makers
        self._depth, self._most_rows, self._most_bytes = limits

    def is_running(self) -> bool:
        """Returns whether the caller is the running command."""
        return self.thread == _threading.get_ident()

    def value_of(self, name: str) -> Any:
        """Returns a field as the command has it. Between commands, a kept stand-in gives the state's field."""
        if self.thread != _threading.get_ident():
            return self._outside(name)
        if name in self._singles:
            return self.new[name] if name in self.new else self._fields[name]
        if name in self.used:
            return self.used[name]
        return self.open(name, self._fields[name]) if name in self._large else self._first_use(name)

    def open(self, name: str, large: Any) -> Any:
        """Returns the view of a new draft, which `end` publishes in this `LargeDict`."""
        view = self._new_view()
        self.drafts.append(self._new_draft(self._large[name], large._pages, view))
        self.used[name] = view
        return view

    def assign(self, name: str, value: Any) -> None:
        """Is the `__setattr__` of the stand-in."""
        if self.thread == _threading.get_ident() and name in self._singles:
            try:
                self.new[name] = self._singles[name](value, self._depth)
                return
            except Refused:
                pass  # the error needs the name of the field
        self._assign(name, value)

    def end(self, state: Any) -> None:
        """Raises TypeError or ValueError, and changes nothing, if a value can't be stored."""
        self.thread = count = size = 0
        try:
            if state._inner.has_succeeded:
                if not self.is_usual:
                    self._prepare()
                for draft in self.drafts:
                    draft.prepare()
                for draft in self.drafts:
                    draft.publish()
                self._fields.update(self.new)
        finally:
            for draft in self.drafts:
                count += draft.count
                size += draft.size
                draft.close()
            if not self.is_usual:
                self.is_usual = True
                self._forget()
            self.drafts.clear()
            self.used.clear()
            self.new.clear()
        if self.report is not None and (count > self._most_rows or size > self._most_bytes):
            self.report(state, count, size)

    def _outside(self, name: str) -> Any:
        raise NotImplementedError

    def _first_use(self, name: str) -> Any:
        raise NotImplementedError

    def _assign(self, name: str, value: Any) -> None:
        raise NotImplementedError

    def _prepare(self) -> None:
        raise NotImplementedError

    def _forget(self) -> None:
        raise NotImplementedError


class Field:
    """A field in the class of a stand-in."""

    def __init__(self, changes: Changes, kind: type, name: str) -> None:
        """`kind` is the class of the state."""
        self._changes = changes
        self._kind = kind
        self._name = name

    def __get__(self, stand_in: Any, owner: object = None) -> Any:
        return getattr(self._kind, self._name) if stand_in is None else self._changes.value_of(self._name)

    def __set__(self, stand_in: Any, value: Any) -> None:
        self._changes.assign(self._name, value)

    def __delete__(self, stand_in: Any) -> None:
        raise AttributeError(f"{self._kind.__name__}.{self._name} can't be deleted: assign a value instead")


class OnStandIn:
    """The function of a command. It passes the stand-in for `self`, and has its executor end the changes."""

    def __init__(
        self, function: Callable[..., Any], work_of: Callable[[Any], Any], report: Callable[[Any, int, int], None]
    ) -> None:
        """`work_of` makes the `Changes` of a state. `report` works as in `rows.Opening`."""
        self._function = function
        self._work_of = work_of
        self._report = report

    def __call__(self, state: Any, *args: object) -> object:
        inner = state._inner
        work = self._work_of(state) if inner.work is None else inner.work
        inner.after = work.ending
        work.report = self._report
        work.thread = _threading.get_ident()
        result: Any = self._function(work.stand_in, *args)
        return result.copy() if isinstance(result, DictLike) else result  # type: ignore[attr-defined]
