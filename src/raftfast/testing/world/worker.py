"""A simulated worker thread, which does one job after the other.

The worker decides how long a job takes. The driver defines what a job does, and the disk what remains after a crash.
"""

from collections import deque
from collections.abc import Callable
from typing import TYPE_CHECKING, Any

from raftfast.runtime.world import Done

if TYPE_CHECKING:
    from .process import SimulatedNode


_MAX_SECONDS = 5.0


class SimulatedWorker:
    """The job queue of one worker thread. A job takes effect at its end; sometimes the event loop is notified later."""

    def __init__(self, node: SimulatedNode, *, may_take_long: bool) -> None:
        self._node = node
        self._may_take_long = may_take_long
        self._jobs: deque[tuple[Callable[[], Any], Done]] = deque()
        self._reported_at = 0.0
        self.interrupt: Callable[[], None] | None = None
        """If set, it is called once, at a random moment of the next job."""
        self.busy_until = 0.0
        """No job ends before this virtual time."""

    def put(self, work: Callable[[], Any], done: Done) -> None:
        self._jobs.append((work, done))
        if len(self._jobs) == 1:
            self._begin()

    def _begin(self) -> None:
        simulation = self._node.simulation
        rng = self._node.simulation.rng
        delay = simulation.faults.disk_delay * self._node.disk_slowness * (0.3 + rng.random())
        if self._may_take_long and rng.random() < 0.1:
            delay *= 20
        delay = min(delay, _MAX_SECONDS)
        if self.interrupt is not None:
            simulation.timeline.at(simulation.timeline.now + delay * rng.random(), self.interrupt)
            self.interrupt = None
        self._node.later(delay, self._end)

    def _end(self) -> None:
        node = self._node
        now = self._node.simulation.timeline.now
        free_at = max(node.disk_stalled_until, self.busy_until)
        if free_at > now:
            node.later(free_at - now, self._end)
            return
        (work, done) = self._jobs[0]
        result = None
        error = None
        try:
            result = self._do(work)
        except Exception as raised:
            error = raised
        self._jobs.popleft()
        if self._jobs:
            self._begin()
        rng = node.simulation.rng
        if rng.random() < 0.1:
            self._reported_at = max(self._reported_at, now + 0.001 * rng.random())
        if self._reported_at > now:
            node.later(self._reported_at - now, done, result, error)
        else:
            done(result, error)

    def _do(self, work: Callable[[], Any]) -> Any:
        node = self._node
        hard = self._node.disk.hard
        result = work()
        if node.disk.hard != hard:
            node.simulation.checks.hard_state_stored(node)
        return result

    def crash(self) -> None:
        """Interrupts the current job, because the process dies. The disk decides how much of it remains."""
        if self._jobs:
            self._do(lambda: self._node.disk.crash(self._jobs[0][0]))
