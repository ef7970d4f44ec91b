"""What a simulated node needs from the layers above the world, and what it reports to them."""

from __future__ import annotations

from collections.abc import Callable
from random import Random
from typing import TYPE_CHECKING, Protocol

from raftfast.config import Config
from raftfast.core.member import Member, Origin, PeerNames, StoreJob
from raftfast.messages import Message
from raftfast.runtime.driver import Driver
from raftfast.statemachine import LeveledMachine, StateMachine

from .network import End, Network
from .settings import Faults
from .timeline import Timeline, Trace

if TYPE_CHECKING:
    from .process import SimulatedNode

__all__ = ["Observer", "OpenCalls", "Surroundings", "WaitingCaller", "WrappedMachine"]


class WrappedMachine(LeveledMachine):
    """The state machine that a simulated node runs. It passes commands on to the machine under test."""

    def __init__(self, inner: StateMachine) -> None:
        self.inner = inner
        self.index = 0
        self.digest = bytes(16)
        self.is_large = False
        """Whether snapshots are read from the live state, as those of a large `State` are."""
        self.uses_reserve = False
        """Whether every command may use the disk's reserve, as those of locks may, although it frees nothing."""


class WaitingCaller(Protocol):
    """A caller of `Node.wait_for`. It lives as long as its process."""

    def wake(self, driver: Driver) -> None: ...
    def after_read(self, driver: Driver) -> None: ...


class Observer(Protocol):
    """Hears what the nodes do. A method may raise an error, which ends the run."""

    # A process that starts gets two parts that report by themselves.
    def new_machine(self, node: SimulatedNode) -> WrappedMachine | None: ...
    def new_waiting_caller(self, node: SimulatedNode) -> WaitingCaller: ...

    def started(self, node: SimulatedNode) -> None: ...
    def machine_taken_over(self, node: SimulatedNode, machine: WrappedMachine) -> None: ...
    def destroyed(self, node: SimulatedNode) -> None: ...
    def critical(self, node: SimulatedNode, text: str) -> None: ...

    def committed(self, node: SimulatedNode, member: Member) -> None: ...
    def timers_ran_in_pause(self, node: SimulatedNode, errors: list[Exception | None]) -> None: ...
    def step_ended(self, node: SimulatedNode, member: Member) -> None: ...
    def turn_ended(self, node: SimulatedNode, member: Member) -> None: ...

    def job_ordered(self, node: SimulatedNode, job: StoreJob) -> None: ...
    def hard_state_stored(self, node: SimulatedNode) -> None: ...

    def message_ordered(self, member: Member, message: Message) -> None: ...
    def message_sent(self, node: SimulatedNode, end: End, message: Message) -> None: ...
    def message_read(self, node: SimulatedNode, member: Member, message: Message | None) -> None: ...


class OpenCalls(Protocol):
    """The calls that wait for the answer of a node."""

    def move(self, former: SimulatedNode, node: SimulatedNode) -> None: ...
    def node_died(self, node: SimulatedNode) -> None: ...


class Surroundings(Protocol):
    """What all nodes of a run share. `Simulation` implements and describes it."""

    config: Config
    faults: Faults
    rng: Random
    timeline: Timeline
    trace: Trace
    network: Network
    nodes: list[SimulatedNode]
    cluster_id: str | None
    new_machine: Callable[[], StateMachine] | None
    state_of: Callable[[StateMachine], bytes] | None
    padding: int
    told_names: bool
    whole_turns: bool

    @property
    def checks(self) -> Observer: ...
    @property
    def workload(self) -> OpenCalls: ...
    def new_id(self) -> str: ...
    def is_over(self) -> bool: ...
    def members(self) -> list[SimulatedNode]: ...
    def names_of(self, node: SimulatedNode) -> PeerNames: ...
    def node_at(self, host: str) -> SimulatedNode | None: ...
    def successor_of(self, node: SimulatedNode, origin: Origin) -> SimulatedNode | None: ...
    def restart_later(self, node: SimulatedNode, seconds: float) -> None: ...
