"""Runs the jobs of a driver in its workers, and pauses the applying of entries while a job needs the state as it is."""

from collections.abc import Callable
from dataclasses import dataclass
from functools import partial
from typing import Any, Protocol

from raftfast.core.member import Member
from raftfast.errors import StorageError
from raftfast.machine_calls import LiveSnapshot, Pieces
from raftfast.statemachine import Replacement

from .command_context import new_command_context
from .world import Worker, World


class _Driver(Protocol):
    """See `Driver`."""

    def guard(self, call: Callable[..., Any], *args: Any) -> None: ...
    def fail(self, error: BaseException) -> None: ...


@dataclass(eq=False)
class Jobs:
    """The calls by which a driver and its parts use the workers."""

    _driver: _Driver
    _member: Member
    _world: World
    _on_generator_read: Callable[[str, float], None]
    """That of the `SnapshotActivity`."""
    states_running: int = 0
    """Number of jobs in progress that read or replace the whole state of the state machine."""

    def run(self, worker: Worker, work: Callable[[], Any], then: Callable[[Any], None] = lambda _: None) -> None:
        """Runs `work` in a worker, then calls `then` with its result here. An error in either ends the node."""

        def done(result: Any, error: BaseException | None) -> None:
            if error is None:
                self._driver.guard(then, result)
            else:
                self.on_error(error)

        self._world.run(worker, work, done)

    def on_error(self, error: BaseException) -> None:
        """Ends the node because of the error of a worker."""
        if not self._member.closed:
            self._driver.fail(
                error if isinstance(error, Exception) else StorageError(f"a worker thread ended: {error!r}")
            )

    def run_state(self, work: Callable[[], Any], then: Callable[[Any], None], pieces: Pieces | None = None) -> None:
        """Runs work that reads or replaces the whole state of the state machine.

        If the work reads `pieces`, nothing is applied as long as they are live, and they are closed afterwards.
        """
        self.states_running += 1
        if pieces is not None and not pieces.may_share:  # a digest blocks the event loop until those are read
            pieces.give_way = self._world.give_way
        resume = self._pause_for(pieces) if pieces is not None and pieces.is_live else None

        def work_and_close() -> Any:
            try:
                return work()
            finally:
                if pieces is not None:
                    pieces.close()

        def done(result: Any) -> None:
            self.states_running -= 1
            if resume is not None:
                resume()
            then(result)

        self.run("state", work_and_close, done)

    def _pause_for(self, pieces: Pieces) -> Callable[[], None]:
        """Begins a pause and freezes the pieces. Returns a function that ends the pause once they are not live."""
        member = self._member
        began = self._world.clock()
        is_paused = True

        def resume() -> None:
            nonlocal is_paused
            if is_paused and not pieces.is_live:
                is_paused = False
                member.end_pause(self._world.clock())
                if not isinstance(pieces, LiveSnapshot):
                    self._on_generator_read(pieces.method, began)

        self._driver.guard(member.begin_pause, began)
        self.run("state", partial(pieces.freeze, lambda: member.closed), lambda _: resume())
        return resume

    def swap_in(self, replacement: Replacement) -> None:
        """Gives the state machine the state that a worker has read, in one step. A worker then frees the old one."""
        replacement.swap()
        self.run("state", replacement.free)

    def run_paused(self, work: Callable[[], None]) -> None:
        """Runs work of the state machine in a thread, and applies nothing meanwhile."""
        member = self._member
        self._driver.guard(member.begin_pause, self._world.clock())
        self.run_state(partial(new_command_context().run, work), lambda _: member.end_pause(self._world.clock()))
