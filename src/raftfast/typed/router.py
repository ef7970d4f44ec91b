"""A state machine that passes each command to the state it belongs to, chosen by the command's prefix.

Only nodes with typed state use it. A user's `state_machine=` receives every command itself.
"""

from __future__ import annotations

import logging
import os
from collections.abc import Iterable, Iterator
from itertools import chain
from time import perf_counter

from ..errors import ConfigError, InvariantViolation, SnapshotError
from ..statemachine import LeveledMachine, LiveSnapshot
from ..version import VERSION
from .job_tables import JobTables
from .program import Program, is_same
from .state import State
from .tables import Item, read_tables

__all__ = ["AGREED", "OWN", "PROGRAM", "TABLES", "Router", "state_command"]

OWN = b"state "
TABLES = b"tables "
"""The prefixes of commands: those of the user's own state, and those of the ready-made types."""

PROGRAM = "program"
AGREED = "agreed"
"""The table and the key with the program that the cluster has agreed on."""

_SKIP = "RAFTFAST_SKIP"
"""Environment variable with the log indexes of commands to skip, because applying them ends every member."""

_log = logging.getLogger("raftfast.node")


class Router(LeveledMachine):
    """Combines the user's own state, if there is one, with the tables of the ready-made types.

    Logs commands that take longer than `longest` seconds: they block the event loop, and with it heartbeats.
    """

    def __init__(self, own: State | None, longest: float = 0.1) -> None:
        self.own = own
        self.tables = JobTables()
        self.tables.level = lambda: self.cluster_level()
        if own is not None:
            own._inner.level = self.tables.level
            own._inner.forms.join(vars(own))
            self.tables.listen(PROGRAM, self._agree)
        self._longest = longest
        self.skips_own = False
        """Whether this is a client without `state`, which uses only the ready-made types of its cluster."""
        try:
            self._skipped = frozenset(map(int, os.environ.get(_SKIP, "").replace(",", " ").split()))
        except ValueError:
            raise ConfigError(f"{_SKIP} must be a list of command numbers, not {os.environ[_SKIP]!r}") from None

    def apply(self, index: int, command: bytes) -> bytes | None:
        """Applies a command to the state it belongs to.

        Raises ValueError if no version of the program can have written it.
        """
        began = perf_counter()
        try:
            if index in self._skipped:
                raise ValueError(f"this command is skipped by {_SKIP}")
            if command.startswith(OWN):
                if self.skips_own:
                    return None
                if self.own is None:
                    raise InvariantViolation("other members have a state: start this node with the same state=")
                return self.own.apply(index, command[len(OWN) :])
            if command.startswith(TABLES):
                return self.tables.apply(index, command[len(TABLES) :])
            raise ValueError(f"{command[:80]!r} is not a command of typed state")
        except (MemoryError, RecursionError, OSError, ImportError):
            way = f"if it stops every member at each start, start all of them with {_SKIP}={index}"
            _log.critical("command %d can't be applied; %s", index, way)
            raise
        finally:
            took = perf_counter() - began
            if took > self._longest:
                _log.warning("a command blocked the event loop for %.0f ms: %s", 1000 * took, _described(command))

    def in_child(self) -> None:
        """Prepares the copy of a forked child for a restore. The parent may have been in the middle of a command."""
        self.tables.in_child()
        if self.own is not None:
            self.tables.listen(PROGRAM, self._agree)
        for state in (self.tables,) if self.own is None else (self.tables, self.own):
            state._inner.applying = 0
            state._inner.writable = state._inner.writable_at_rest

    @property
    def agreed(self) -> Program | None:
        """The program that the cluster has agreed on, or None if it has not agreed on one yet."""
        return _agreed_in(self.tables.table(PROGRAM))

    def _agree(self) -> None:
        """Tells the user's own state on which program the cluster has agreed."""
        agreed = self.agreed
        if self.own is not None and agreed is not None:
            inner = self.own._inner
            if agreed != inner.forms.agreed:
                inner.forms.agree(agreed, vars(self.own), inner.level(), is_new=not (inner.index or inner.forms.stored))

    def makes_room(self, command: bytes) -> bool:
        """Returns whether the command frees space, according to the state it belongs to."""
        if command.startswith(OWN):
            return self.own is not None and self.own.makes_room(command[len(OWN) :])
        return command.startswith(TABLES) and self.tables.makes_room(command[len(TABLES) :])

    def snapshot_bytes(self) -> int | None:
        """Returns the approximate size of a snapshot, or None if the user's own state does not know its size."""
        own = 0 if self.own is None else self.own.snapshot_bytes()
        return None if own is None else own + self.tables.snapshot_bytes()

    def needs_pause(self) -> bool:
        """Returns whether the user's own state is too large to be written on the event loop."""
        own = self.own
        return own is not None and type(own).snapshot is State.snapshot and not own._inner.forms.is_small(vars(own))

    def snapshot(self) -> Iterable[bytes]:
        """Returns the size of the tables in bytes and LF, then the tables, then the user's own state."""
        own = self.own
        if own is not None and self.needs_pause():
            live = own._inner.forms.write(vars(own))
            return LiveSnapshot(_joined(self.tables.snapshot(), ()), live)
        return _joined(self.tables.snapshot(), () if own is None else own.snapshot())

    def compared_state(self) -> tuple[str, Iterable[bytes]] | None:
        """Returns the state for the comparison of members, with the name of its form.

        Returns None during an update of the program, in which new fields may differ.
        """
        own = self.own
        if own is not None:
            forms = own._inner.forms
            if forms.agreed is None or not is_same(forms.program, forms.agreed):
                return None
        if own is None or type(own).snapshot is State.snapshot:
            return VERSION, self.snapshot()
        compared = getattr(own, "compared_state", lambda: None)()
        return None if compared is None else (f"{VERSION} {compared[0]}", _joined(self.tables.snapshot(), compared[1]))

    def restore(self, pieces: Iterable[bytes]) -> None:
        """Restores the tables and the user's own state. If it raises, both stay unchanged."""
        of_tables, of_own = _split(iter(pieces))
        tables = read_tables(of_tables)
        if self.own is not None:
            forms = self.own._inner.forms
            before = forms.agreed
            try:
                forms.use(_agreed_in(tables.get(PROGRAM, {})))
                self.own.restore(of_own)
            except BaseException:
                forms.use(before)
                raise
        elif not self.skips_own and any(of_own):
            raise SnapshotError("the snapshot holds a state, but this node has none: start it with state=")
        self.tables.replace(tables)


def _agreed_in(table: dict[str, Item]) -> Program | None:
    return Program.parsed(table[AGREED].text) if AGREED in table else None


def state_command(command: bytes) -> str | None:
    """Returns the name of a command of the user's own state, and None for other commands."""
    prefix, _, rest = command.partition(b" ")
    name = rest.partition(b" ")[0].decode("ascii", "replace")
    return name if prefix + b" " == OWN and name.isidentifier() else None


def _described(command: bytes) -> str:
    """Returns a command's prefix, name and size for the log. The arguments are user data: never log them."""
    kind = b" ".join(command[:80].split(b" ", 2)[:2]).decode(errors="replace")
    is_known = command.startswith((OWN, TABLES)) and kind.replace(" ", "").isidentifier()
    return f"{kind if is_known else 'unknown'}, {len(command)} bytes"


def _joined(tables: Iterable[bytes], own: Iterable[bytes]) -> Iterator[bytes]:
    pieces = list(tables)
    yield b"%d\n" % sum(map(len, pieces))
    yield from pieces
    yield from own


def _split(pieces: Iterator[bytes]) -> tuple[list[bytes], Iterator[bytes]]:
    """Splits what `_joined` wrote; the pieces may be cut differently. Raises ValueError if the format is wrong."""
    pieces = filter(None, pieces)
    head = b""
    while b"\n" not in head and (piece := next(pieces, None)) is not None:
        head += piece
    size, _, last = head.partition(b"\n")
    tables = []
    missing = int(size or b"0")
    while missing > len(last):
        tables.append(last)
        missing -= len(last)
        last = next(pieces, b"")
        if not last:
            raise ValueError("the snapshot ends in the middle of the tables")
    return [*tables, last[:missing]], filter(None, chain((last[missing:],), pieces))
