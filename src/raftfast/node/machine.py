"""The state machine of a node: typed state, the user's own `state_machine`, or none.

Only the first loads `typed`. So code that also runs on a raw node calls `typed_of` before it uses a lazy name.
"""

from collections.abc import Callable
from mmap import mmap
from typing import Never

from raftfast.errors import ConfigError, Rejected
from raftfast.runtime import stale
from raftfast.runtime.facts import NodeFacts
from raftfast.statemachine import LeveledMachine, StateMachine
lazy from raftfast.typed.api import State, TypedMachine

type Machine = RawMachine | TypedMachine


class RawMachine:
    """A `StateMachine` that works with bytes, or none. `TypedMachine` describes the methods; most have no work here."""

    is_typed = False
    is_published = True
    runs_agreed_program = False
    program = ""
    state = None
    downtime = None
    background = None

    def __init__(self, machine: StateMachine | None, state: object) -> None:
        """Raises TypeError for a wrong type, and ConfigError if the node was also given a `state`."""
        if hasattr(machine, "__raftfast_version__") and isinstance(machine, State):
            raise TypeError(f"{type(machine).__name__} is a State: pass it as state=")
        if state is not None:
            raise ConfigError("pass state= or state_machine=, not both")
        self.machine = checked_state_machine(machine)
        self.has_own_restore = machine is not None and not isinstance(machine, LeveledMachine)

    def forget(self) -> None:
        if self.machine is not None:
            self.machine.restore(())

    def guard_reads(self) -> None:
        stale.unguard(self.machine)

    def allow_reads(self, is_own: mmap, *, checks_fields: bool) -> None:
        stale.unguard(self.machine)

    def in_child(self, on_read: Callable[[], object]) -> None:
        if self.machine is not None:
            stale.guard(self.machine, set(getattr(self.machine, "__dict__", ())), on_read)

    async def call_many(self, calls: object, *, return_exceptions: bool) -> Never:
        raise ConfigError("this node has no commands: pass state=")

    async def confirm_program(self) -> str:
        raise Rejected("this node has no State with commands, so there is no schema to agree on")

    def programs(self) -> None: ...
    def check_bytes(self) -> None: ...
    def skip_unknown_state(self) -> None: ...
    def set_role(self, *, is_client: bool) -> None: ...
    def begin(self, facts: NodeFacts) -> None: ...
    async def until_swept(self, timeout: float | None) -> None: ...
    async def publish(self) -> None: ...
    async def hand_back_jobs(self, facts: NodeFacts, patience: float) -> None: ...


def typed_of(machine: Machine) -> TypedMachine:
    """Returns the machine if it has typed state. Raises ConfigError otherwise."""
    if isinstance(machine, RawMachine):
        raise ConfigError("a node with state_machine= has no ready-made types: pass state= instead, or neither")
    return machine


def checked_state_machine(machine: StateMachine | None) -> StateMachine | None:
    """Returns the machine if it has the three methods of a StateMachine, or is None. Raises TypeError otherwise."""
    if isinstance(machine, type):
        raise TypeError(f"state_machine must be a StateMachine, not the class {machine.__name__}")
    lacking = [name for name in ("apply", "snapshot", "restore") if not callable(getattr(machine, name, None))]
    if machine is not None and lacking:
        raise TypeError(f"state_machine must be a StateMachine: {type(machine).__name__} has no {lacking[0]}()")
    return machine
