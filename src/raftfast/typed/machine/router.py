"""A state machine that passes each command to the state it belongs to, chosen by the command's prefix.

Only nodes with typed state use it. A user's `state_machine=` receives every command itself.
"""

import logging
import os
import sys
from collections.abc import Callable, Iterable
from typing import cast

from raftfast.core.calls.cost import SLOW_COMMAND
from raftfast.errors import CarriedError, ConfigError, InvariantViolation, ProgramMismatch
from raftfast.runtime.collector_times import was_collecting
from raftfast.statemachine import LeveledMachine, Replacement
from raftfast.typed.containers import outbox_moves
from raftfast.typed.containers.reserve import may_use_reserve
from raftfast.typed.containers.tables import conditions, table_set
from raftfast.typed.containers.tables.job_tables import JobTables
from raftfast.typed.containers.tables.tables import Write
from raftfast.typed.state import dispatch
from raftfast.typed.state.own_errors import is_result
from raftfast.typed.state.program import Program
from raftfast.typed.state.state import State

from .compared import Compared
from .own_state import OwnState
from .program_tables import CODE, PROGRAM
from .snapshots import TypedSnapshots

OWN = dispatch.OWN
TABLES = dispatch.TABLES

SKIP = "RAFTFAST_SKIP"
"""Environment variable with the numbers of commands to skip, because applying them ends every member."""

_SKIPPED = f"this command is skipped by {SKIP}"

_log = logging.getLogger("raftfast.node")


class Router(dispatch.Dispatcher, LeveledMachine):
    """Combines the user's own state, if there is one, with the tables of the shared containers.

    Logs commands that take longer than `longest` seconds: they block the event loop, and with it heartbeats.
    """

    def __init__(self, own: State | None, longest: float = 0.1) -> None:
        self.own = own
        self.on_code: Callable[[], None] = lambda: None
        """Is called when the table CODE or the agreed program may have changed."""
        self.code_writes: Callable[[], list[Write]] = list
        """Returns what an agreement at this level writes to that table."""
        self.on_failure: Callable[[str, BaseException], None] = lambda verb, error: None
        """Is called when a command of the user's own state has raised an error that is not its answer."""
        self.tables = JobTables()
        self.tables.announce = lambda: self.announce()  # the node sets it later
        self.cluster_level = lambda: 1
        self.own_state = OwnState(own, self.tables, self, self._use_executor)
        self.compared = Compared(self.own_state, self.tables)
        self._snapshots = TypedSnapshots(self.own_state, self.tables)
        if own is not None:
            self._listen(own)
        try:
            skipped = frozenset(map(int, os.environ.get(SKIP, "").replace(",", " ").split()))
        except ValueError:
            raise ConfigError(f"{SKIP} must be a list of command numbers, not {os.environ[SKIP]!r}") from None
        self._warns_after = longest
        self._report_slow: Callable[[bytes, float], None] = lambda kind, seconds: None
        executor = self.own_state.executor()
        super().__init__(executor, self.tables._inner, skipped, min(longest, SLOW_COMMAND), table_set.run_usual)

    def _use_executor(self, executor: dispatch.Executor | None) -> None:
        self._own_executor = executor

    @property
    def cluster_level(self) -> Callable[[], int]:
        """See `LeveledMachine`. Both states get the function itself, because they call it for most commands."""
        return self.tables.level

    @cluster_level.setter
    def cluster_level(self, level: Callable[[], int]) -> None:
        self.tables.level = level
        if self.own is not None:
            self.own._inner.level = level

    def _unfenced(self, command: bytes) -> tuple[bytes, bytes | None]:
        return conditions.unfenced(self.tables, command)

    def _apply_other(self, index: int, command: bytes) -> bytes | None:
        """Applies an unusual command. Raises ValueError if no version of the program can have written it."""
        if index in self._skipped:
            raise ValueError(_SKIPPED)
        if not command.startswith(OWN):
            raise ValueError(f"{command[:80]!r} is not a command of typed state")
        if self.own_state.is_skipped:
            return None
        if self.own is None:
            raise InvariantViolation("other members have a state: start this node with the same state=")
        self.own_state.prepare(self.own)
        return self.own.apply(index, command[len(OWN) :])

    def _on_error(self, command: bytes, error: Exception) -> None:
        """Stops the node if the command needs a deleted field. Others, or an earlier run, have applied all of it."""
        own = self.own
        if own is None or isinstance(error, InvariantViolation):
            return
        if isinstance(error, AttributeError) and error.name in own._inner.schema.deleted_fields:
            owner = error.obj  # that of an atomic command is its stand-in
            if isinstance(owner, State) and owner._inner is own._inner:
                raise ProgramMismatch(
                    f"{own._inner.plan.name}.{state_command(command)} uses the field {error.name}, which this release "
                    "has deleted: start the release that has it; see docs/updating.md"
                ) from error
        if (verb := state_command(command)) is not None and not any(each is _SKIPPED for each in error.args):
            self.on_failure(verb, error)

    def _on_fatal(self, index: int, command: bytes) -> None:
        """Is called while one of `LOCAL_ERRORS` is handled. Raises CarriedError if that is the command's result."""
        error = sys.exception()
        if error is not None and self.own is not None and is_result(error, self.own):
            self._on_error(command, cast(OSError, error))
            raise CarriedError(error)
        way = f"if it stops every member at each start, start all of them with {SKIP}={index}"
        _log.critical("command %d can't be applied; %s", index, way)

    def report_slow_commands(self, report: Callable[[bytes, float], None]) -> bool:
        self._report_slow = report
        return True

    def _on_slow(self, command: bytes, seconds: float) -> None:
        if seconds > self._warns_after:
            if was_collecting(seconds):  # the driver logs a collection
                return
            _log.warning("a command blocked the event loop for %.0f ms: %s", 1000 * seconds, _described(command))
        if arguments_at := command.find(b" ", len(TABLES)) + 1:
            self._report_slow(command[:arguments_at], seconds)

    def _listen(self, own: State) -> None:
        def on_change() -> None:
            self.own_state.agree()
            self.on_code()

        def on_move() -> None:
            self.own_state.convert()
            outbox_moves.drop_moved(own, self.tables)

        self.tables.listen(PROGRAM, on_change)
        self.tables.listen(CODE, on_change)
        if own._inner.plan.outboxes:
            self.tables.listen(outbox_moves.TABLE, on_move)

    def in_child(self) -> None:
        """Prepares the copy of a forked child for a restore. The parent may have been in the middle of a command."""
        self.tables.in_child()
        if self.own is not None:
            self._listen(self.own)
        for state in (self.tables,) if self.own is None else (self.tables, self.own):
            state._inner.applying = 0
            state._inner.work = None

    def makes_room(self, command: bytes) -> bool:
        """Returns whether the command may use the disk's reserve, according to the state it belongs to."""
        try:
            command = self._unfenced(command)[0]
        except ValueError:
            return False
        if command.startswith(OWN):
            return self.own is not None and self.own.makes_room(command[len(OWN) :])
        return command.startswith(TABLES) and may_use_reserve(command[len(TABLES) :])

    # ------------------------------------------------------------------ what its parts answer

    @property
    def agreed(self) -> Program | None:
        return self.own_state.agreed

    def on_level(self) -> None:
        self.own_state.on_level()

    def needs_pause(self) -> bool:
        return self.own_state.needs_pause()

    def may_pause_long(self) -> bool:
        return self.own_state.may_pause_long()

    def has_user_snapshot(self) -> bool:
        return self.own_state.has_user_snapshot()

    def has_wrong_value(self) -> bool:
        return self.own_state.has_wrong_value()

    def snapshot_bytes(self) -> int | None:
        return self._snapshots.size()

    def snapshot(self) -> Iterable[bytes]:
        return self._snapshots.write()

    def may_read_unchecked(self) -> bool:
        return self._snapshots.may_read_unchecked()

    def read_snapshot(self, pieces: Iterable[bytes]) -> Replacement:
        return self._snapshots.read(pieces)

    def compared_state(self, is_loose: bool = False, is_brief: bool = False) -> tuple[str, Iterable[bytes]] | None:
        return self.compared.state(is_loose, is_brief)

    def compared_part(self, snapshot: Iterable[bytes]) -> Iterable[bytes]:
        return self.compared.part_of(snapshot)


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
