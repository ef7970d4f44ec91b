"""How a forked child gets from its parent's copy of the state to one of its own, as a client."""

from collections.abc import Callable

from raftfast.runtime import libraries
from raftfast.runtime.engine import Engine
from raftfast.runtime.tasks import running_loop

from .machine import Machine
from .process import exiting


class ForkedChild:
    """The data that a forked child inherits. `refusal` says why the node can't run there, or is empty."""

    def __init__(self, parent: Engine, machine: Machine, refusal: str) -> None:
        self.parent = parent
        self.refusal = refusal
        self.has_own_copy = False
        self._machine = machine

    def connect(self, run_client: Callable[[], None]) -> None:
        """Calls `run_client` if the child runs an event loop of its own."""
        loop = running_loop()
        if loop is not None and loop is not self.parent.loop:
            exiting.note_starter()
            libraries.let_green_threads_wake(loop)
            run_client()

    def use_own_copy(self, engine: Engine) -> None:
        """Lets the node work with the child's copy, once that was replaced. Idempotent."""
        if not self.has_own_copy:
            self.has_own_copy = True
            self._machine.guard_reads()
            engine.in_own_context(self._machine.begin, engine)  # its tasks outlive the caller whose turn this is
