"""Lets readers copy `Kept` rows, although commands change those objects in place, also through other fields.

A command holds a lock while its dict has such rows, and a reader copies one only while it holds that lock. A loop needs
them all as they were when it began. So the first command that runs during a loop *freezes* them: it copies them all.
"""

import threading
import weakref
from collections.abc import Iterable
from contextlib import suppress

from raftfast.errors import TimedOut, is_local
from raftfast.typed.values import walk
from raftfast.typed.values.shapes import Refused

from .references import deep_copy
from .row_types import Kept, RowFormat

MAX_WAIT_SECONDS = 10.0
"""A reader gives up after this time, because it may hold a lock that the command needs, such as that of `logging`."""

type _Frozen[V] = bytes | tuple[V]
"""The text of a value, or a copy if the text would lose something."""


class Guard[V]:
    """The lock of one `LargeDict`. A reader takes it with `with`."""

    def __init__(self, row_format: RowFormat) -> None:
        self._format = row_format
        self._lock = threading.RLock()  # a finalizer may read while its thread has the lock
        self._view: weakref.ref[View[V]] | None = None
        """The view of the loops that have begun since the last freezing."""

    def __enter__(self) -> None:
        if not self._lock.acquire(timeout=MAX_WAIT_SECONDS):
            raise TimedOut(f"a LargeDict can't be read, because a command has run for over {MAX_WAIT_SECONDS:g} s")

    def __exit__(self, *_: object) -> None:
        self._lock.release()

    def view(self) -> View[V]:
        """Returns the view for a loop that begins now. The caller must hold the lock."""
        view = None if self._view is None else self._view()
        if view is None:
            view = View(self)
            self._view = weakref.ref(view)
        return view

    def begin_command(self, rows: Iterable[Kept[V]]) -> None:
        """Takes the lock until `end_command`. `rows` yields all kept rows, and is used only if a loop needs them."""
        self._lock.acquire()
        try:
            if self._view is not None and (view := self._view()) is not None:
                view.frozen = self._frozen_by_id(rows)
        except BaseException:
            self._lock.release()
            raise
        self._view = None

    def end_command(self) -> None:
        self._lock.release()

    def _frozen_by_id(self, rows: Iterable[Kept[V]]) -> dict[int, _Frozen[V]]:
        frozen = {}
        for row in rows:
            try:
                frozen[id(row)] = self.frozen(row.value)
            except Exception as error:  # the command must not fail for a reader, which meets this error again
                if is_local(error):
                    raise
                continue
        return frozen

    def frozen(self, value: V) -> _Frozen[V]:
        """Copies a kept value. The caller must hold the lock."""
        found = walk.Walk()
        found.visit(self._format.outline, (), value)
        if not (found.odd or found.keyed or found.attributes or found.shared):
            with suppress(Refused):
                return self._format.values.encode(value, self._format.depth)
        return (deep_copy(value, self._format.opened),)

    def thawed(self, frozen: _Frozen[V]) -> V:
        """Returns a value for the result of `frozen`, which only one reader may get."""
        if isinstance(frozen, bytes):
            return self._format.values.decode(frozen, self._format.depth)  # type: ignore[no-any-return]
        return frozen[0]


class View[V]:
    """Gives the loops that began between two commands the kept rows of that moment."""

    def __init__(self, guard: Guard[V]) -> None:
        self._guard = guard
        self.frozen: dict[int, _Frozen[V]] = {}
        """By the `id` of each row, once a command has begun. The moments of the loops keep these rows alive."""

    def copy_of(self, row: Kept[V]) -> V:
        """Returns a new value for a row of that moment."""
        guard = self._guard
        frozen = self.frozen.get(id(row))
        if frozen is None:
            with guard:
                if (frozen := self.frozen.get(id(row))) is None:
                    return guard.thawed(guard.frozen(row.value))
        return guard.thawed(frozen if isinstance(frozen, bytes) else guard.frozen(frozen[0]))  # loops share the view
