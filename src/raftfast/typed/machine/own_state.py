"""The user's own state on one node: it follows the program on which the cluster agrees, and is converted for that."""

from collections.abc import Callable

from raftfast.machine_calls import uses_yield
from raftfast.statemachine import LeveledMachine
from raftfast.typed.containers.tables.tables import Tables
from raftfast.typed.state import dispatch
from raftfast.typed.state.conversion import Conversion
from raftfast.typed.state.plan import ClusterSchema
from raftfast.typed.state.program import Program, is_same
from raftfast.typed.state.state import State
from raftfast.version import since

from .program_tables import PROGRAM, agreed_in


class OwnState:
    """Serves a node without a `State` too. `on_executor` gets each new result of `executor`."""

    def __init__(
        self,
        state: State | None,
        tables: Tables,
        machine: LeveledMachine,
        on_executor: Callable[[dispatch.Executor | None], None],
    ) -> None:
        self.state = state
        self._tables = tables
        self._machine = machine
        self._on_executor = on_executor
        self._conversion: Conversion | None = None
        """The conversion of the state that the last agreement has left unfinished."""
        self.is_absent = False
        """Whether the user's own `restore` got nothing from the last snapshot, and the state is unused since."""
        self.is_skipped = False
        """Whether this is a client without `state`, which uses only the shared containers of its cluster."""
        self.is_client = False
        if state is not None:
            state._inner.schema.join(vars(state))

    def executor(self) -> dispatch.Executor | None:
        """Returns None if a command needs `prepare`, or the class overrides `apply`.

        It needs that during a conversion, and while the state is absent or has initial values before an agreement.
        """
        state = self.state
        if state is None or self._conversion is not None or type(state).apply is not State.apply:
            return None
        schema = state._inner.schema
        return state._inner if schema.agreed is not None or not (schema.has_arguments or self.is_absent) else None

    def prepare(self, state: State) -> None:
        """Makes the state ready for a command."""
        self.convert()
        self.is_absent = False
        if state._inner.is_new:
            state._inner.schema.drop_arguments(vars(state))

    def on_replaced(self, *, is_absent: bool) -> None:
        """Call it when a snapshot has replaced the state."""
        self.is_absent = is_absent
        self._machine.wants_compaction = False
        self._set_conversion(None)

    # ------------------------------------------------------------------ agreements

    @property
    def agreed(self) -> Program | None:
        """The program that the cluster has agreed on, or None if it has not agreed on one yet."""
        return agreed_in(self._tables.table(PROGRAM))

    @property
    def runs_agreed_program(self) -> bool:
        """Whether this node has a `State`, and its program is the one that the cluster has agreed on."""
        schema = None if self.state is None else self.state._inner.schema
        return schema is not None and schema.agreed is not None and is_same(schema.program, schema.agreed)

    def agree(self) -> None:
        """Tells the state on which program the cluster has agreed."""
        agreed = self.agreed
        if self.state is None or agreed is None or agreed == self.state._inner.schema.agreed:
            return
        self.convert()
        inner = self.state._inner
        self.check_records(inner.schema, agreed, inner.level())
        is_large = self.needs_pause()
        before = inner.schema.agreed
        self._set_conversion(
            inner.schema.agree(agreed, vars(self.state), inner.level(), inner.index, is_new=inner.is_new)
        )
        inner.follow_schema()
        if before is not None and ((before.names != agreed.names and not inner.is_new) or not is_same(before, agreed)):
            # Another program may misread the next commands, and a compaction would store that.
            self._machine.wants_compaction = self.runs_agreed_program
        if is_large and self._conversion is not None:
            self._machine.defer(self.convert)
        else:
            self.convert()

    def check_records(self, schema: ClusterSchema, agreed: Program | None, level: int) -> None:
        """Raises ProgramMismatch before a member that was rolled back has applied, stored or sent anything."""
        if agreed is not None and level >= since.WHOLE_RECORDS and not self.is_client:
            schema.check_records(agreed)

    def on_level(self) -> None:
        """Splits a large state in a thread, so that the first command at the new level need not."""
        if self.state is None or self.has_user_snapshot() or self._tables.level() < since.KEPT_OBJECTS:
            return
        self.convert()
        inner = self.state._inner
        if self.needs_pause() and (split := inner.schema.split(vars(self.state), inner.index)) is not None:
            self._set_conversion(split)
            self._machine.defer(self.convert)

    def _set_conversion(self, conversion: Conversion | None) -> None:
        self._conversion = conversion
        self._on_executor(self.executor())

    def convert(self) -> None:
        """Finishes the conversion, if there is one. Any thread may call it while no other applies commands."""
        conversion = self._conversion
        if conversion is not None:
            conversion.finish()
            self._set_conversion(None)

    # ------------------------------------------------------------------ what reading it costs

    def needs_pause(self) -> bool:
        """Returns whether the user's own state is too large to be written on the event loop, or uses `yield`."""
        state = self.state
        if state is None:
            return False
        if type(state).snapshot is not State.snapshot:
            return uses_yield(state)
        return self._conversion is not None or not state._inner.schema.is_small(vars(state))

    def may_pause_long(self) -> bool:
        """A `LargeDict` needs a pause, but adds nothing to it."""
        if self.has_user_snapshot() or self._conversion is not None:
            return True
        state = self.state
        return state is not None and not state._inner.schema.is_small(vars(state), with_large_dicts=False)

    def has_user_snapshot(self) -> bool:
        """Returns whether the user's state has its own `snapshot` and `restore`."""
        return self.state is not None and type(self.state).snapshot is not State.snapshot

    def has_wrong_value(self) -> bool:
        """Returns whether a quick search finds a value of a wrong type in the user's state."""
        state = self.state
        if state is None or self.has_user_snapshot() or self._conversion is not None:
            return False
        return state._inner.schema.has_wrong_value(vars(state))
