"""The service's own handlers make each pass of a process's event loop long. Only our own scenarios have this fault."""

from __future__ import annotations

from raftfast.testing.world.process import SimulatedNode

__all__ = ["BusyLoop"]


class BusyLoop:
    """Blocks a running process once in each pass of its event loop, until `end` or the end of the process.

    The handlers are one callback that queues itself again. As in asyncio, a turn that schedules another one thus waits
    for a whole pass, and so do messages and timers. The threads of the process keep running.
    """

    def __init__(self, node: SimulatedNode, seconds: float, *, work_factor: float = 0.0) -> None:
        """The handlers take `seconds` in each pass.

        With `work_factor`, the service also handles each applied command, which takes that many times as long as
        applying it.
        """
        self._node = node
        self._life = node.life
        self._seconds = seconds
        self._work_factor = work_factor
        self._handled_seconds = node.processor_clock()
        self._has_ended = False
        node.note("busy", f"{seconds:.3f} in each pass, and {work_factor:g} times the time of commands")
        self._queue()

    def end(self) -> None:
        """Lets the present pass be the last long one."""
        self._has_ended = True

    def _queue(self) -> None:
        self._node.simulation.timeline.soon(self._node._arrive, self._life, self._run_handlers, ())

    def _run_handlers(self) -> None:
        if self._has_ended:
            return
        node = self._node
        applied_seconds = node.processor_clock() - self._handled_seconds
        self._handled_seconds += applied_seconds
        node.applying_until = node.simulation.timeline.now + self._seconds + self._work_factor * applied_seconds
        node._pause_until(node.applying_until)
        node.submit(node._tick_if_due)  # the process is never idle, so nothing else would run its timer
        self._queue()
