"""Writes and reads the snapshot of a typed state, which has the tables and the user's own state."""

import copy
from collections.abc import Callable, Iterable, Iterator, Mapping
from itertools import chain, islice

from raftfast.errors import SnapshotError
from raftfast.machine_calls import LiveSnapshot, Pieces, take_snapshot
from raftfast.runtime import stale
from raftfast.statemachine import Replacement
from raftfast.typed.containers.tables.tables import Tables, freed_on_error
from raftfast.typed.state.plan import ClusterSchema
from raftfast.typed.state.replacement import NewAttributes, NewFields
from raftfast.typed.state.state import State
from raftfast.typed.values.pieces import Part

from .own_state import OwnState
from .program_tables import PROGRAM, agreed_in
from .sizes import (
    MAX_LARGE_STATE_BYTES,
    MAX_PLAIN_ITEMS,
    MAX_STATE_BYTES,
    MAX_TABLES_BYTES,
    NameWatch,
    RecordWatch,
    SizeWatch,
)
from .snapshot_layout import split_snapshot, with_size


class TypedSnapshots:
    """Also warns of each size that passes its limit."""

    def __init__(self, own: OwnState, tables: Tables) -> None:
        self._own = own
        self._tables = tables
        state = own.state
        if state is not None:
            self._own_records = RecordWatch(state._inner.plan)
        has_large_dict = state is not None and state._inner.plan.large
        self._own_size = SizeWatch("the State", MAX_LARGE_STATE_BYTES if has_large_dict else MAX_STATE_BYTES)
        self._tables_size = SizeWatch("the shared dicts, sets and queues", MAX_TABLES_BYTES)
        self._plain_items = SizeWatch("the sets, queues and unpacked dicts", MAX_PLAIN_ITEMS, "million items")
        self._names = NameWatch()

    def size(self) -> int | None:
        """Returns the approximate size of a snapshot, or None if the user's own state does not know its size."""
        own = 0 if self._own.state is None else self._own.state.snapshot_bytes()
        return None if own is None else own + self._tables.snapshot_bytes()

    def write(self) -> Iterable[bytes]:
        """Returns the size of the tables in bytes and LF, then the tables, then the user's own state.

        An unused state is left out until the first agreement, so that members without a `State` can read the result.
        """
        own = self._own.state
        self._plain_items.check(_plain_items(self._tables._tables))
        self._names.check(len(self._tables._tables))
        tables = self._tables_size.measured(with_size(self._tables.snapshot()))
        if own is None:
            return tables
        # A state without commands may never be agreed on, and its digest must equal that of earlier releases.
        is_always_written = own._inner.schema.agreed is not None or not own._inner.plan.commands
        if self._own.has_user_snapshot():
            pieces = Pieces([]) if self._own.is_absent and not is_always_written else take_snapshot(own)
            return pieces.prepend(tables)
        kept: Callable[[Iterable[bytes]], Iterator[bytes]] = iter if is_always_written else _unless_empty
        if self._own.needs_pause():
            return LiveSnapshot(tables, self._live(own), lambda parts: kept(self._finished(parts)))
        return Pieces(list(kept(take_snapshot(own)))).prepend(tables)

    def _live(self, own: State) -> Iterator[Part]:
        self._own.convert()
        yield from own._inner.schema.parts(vars(own))
        self._own_records.check_fields(vars(own))

    def _finished(self, parts: Iterable[Part]) -> Iterator[bytes]:
        return self._own_size.measured(ClusterSchema.finish(parts))

    def may_read_unchecked(self) -> bool:
        """Returns False if the user's state has its own `restore`, whose effects nobody could undo."""
        return self._own.state is None or type(self._own.state).restore is State.restore

    def read(self, pieces: Iterable[bytes]) -> Replacement:
        """Reads the tables and the user's own state. They replace the present ones together."""
        first, pieces = _peek(pieces, 1)
        of_tables, of_own = split_snapshot(pieces)
        rows = self._tables.read(self._tables_size.measured(of_tables))
        self._plain_items.check(_plain_items(rows.tables))
        self._names.check(len(rows.tables))
        own = self._own.state
        new_own = Replacement()
        is_own_absent = False
        with freed_on_error(rows):
            if own is not None:
                schema = copy.copy(own._inner.schema)
                schema.use(agreed_in(rows.tables.get(PROGRAM, {})))
                if type(own).restore is State.restore:
                    new_own = NewFields(own, self._own_size.measured(of_own), schema)
                    self._own.check_records(schema, schema.agreed, schema.level)
                    self._own_records.check_fields(new_own.values)
                else:
                    first_of_own, of_own = _peek(of_own, 1)
                    is_own_absent = bool(first) and not first_of_own  # no pieces at all are a reset
                    new_own = NewAttributes(own, of_own, schema)
            elif not self._own.is_skipped and any(of_own):
                raise SnapshotError("the snapshot holds a state, but this node has none: start it with state=")
        return _NewState(self._own, new_own, self._tables.replacement(rows), is_own_absent)


class _NewState(Replacement):
    """Both parts of a typed state."""

    def __init__(self, owner: OwnState, own: Replacement, tables: Replacement, is_own_absent: bool) -> None:
        self._owner = owner
        self._own = own
        self._tables = tables
        self._is_own_absent = is_own_absent

    def swap(self) -> None:
        self._own.swap()
        self._owner.on_replaced(is_absent=self._is_own_absent)
        with stale.unguarded():
            self._tables.swap()  # last, because its listeners read both parts

    def free(self) -> None:
        self._own.free()
        self._tables.free()


def _peek(pieces: Iterable[bytes], count: int) -> tuple[list[bytes], Iterator[bytes]]:
    """Returns the first `count` pieces, and an iterator over all of them. Empty pieces are skipped."""
    rest = filter(None, pieces)
    first = list(islice(rest, count))
    return first, chain(first, rest)


def _unless_empty(fields: Iterable[bytes]) -> Iterator[bytes]:
    """Yields the pieces of a JSON object if it has a key. A state reads no pieces as it reads `{}`."""
    first, fields = _peek(fields, 2)
    if b"".join(first) != b"{}":
        yield from fields


def _plain_items(tables: Mapping[str, object]) -> int:
    return sum(len(table) for table in tables.values() if isinstance(table, dict))
