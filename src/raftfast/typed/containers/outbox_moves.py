"""Moves the jobs of each `Outbox` to its queue, and lets calls wait while too many have not moved.

A move is one command of the tables. It adds the jobs, and writes their keys to the table `TABLE`, on which each member
drops them from its state. It names the last revision of that table, so only one of several attempts takes effect.
"""

import asyncio
import json
from collections.abc import Awaitable, Callable
from contextlib import suppress
from functools import partial
from itertools import islice
from typing import Any, NamedTuple, cast

from raftfast.errors import Dropped, LeaseLost, NodeClosed
from raftfast.runtime.background import repeat_until
from raftfast.runtime.facts import NodeFacts
from raftfast.typed.state.state import State

from .outbox import JOBS_PER_COMMAND, MAX_CHARACTERS, Outbox
from .tables.job_tables import JobTables, NewJob
from .tables.tables import Write

TABLE = "outbox"
"""Has one key. Its text names the jobs of the last move, by field."""

MAX_WAITING_JOBS = 4096
MAX_WAITING_BYTES = 16 << 20
"""Calls wait while more has not moved."""

_JOBS_PER_MOVE = 2048

_GATHERING_SECONDS = 0.01
"""The pause after a small move, so that the next jobs share one."""

_POLL_SECONDS = 0.1
"""How soon a new leader begins, and a leader finds the jobs of a snapshot."""


class Move(NamedTuple):
    """The oldest jobs of a state."""

    write: Write
    jobs: list[NewJob]
    """The first job of a command in a queue has the number of that command as its id. Further ones still have 0."""

    def arguments(self, ids: list[int]) -> tuple[dict[str, int], dict[str, int], list[Write], list[NewJob]]:
        """Returns those of `write_with_jobs`. Takes a new id for each job that lacks one."""
        spare = iter(ids)
        return {}, {}, [self.write], [job if job[1] else (job[0], next(spare), *job[2:]) for job in self.jobs]

    @property
    def lacking_ids(self) -> int:
        return sum(not job[1] for job in self.jobs)


def next_move(state: State, tables: JobTables, last: float, most: int = _JOBS_PER_MOVE) -> Move | None:
    """Returns a move of up to `most` jobs of each outbox, whose keys are at most `last`. None if there is no job."""
    keys: dict[str, list[int]] = {}
    jobs: list[NewJob] = []
    size = 0
    fields = vars(state)
    outboxes = cast("dict[str, Outbox[Any]]", state._inner.plan.outboxes)
    for name in sorted(outboxes, key=lambda name: next(iter(fields[name]), 0)):  # so a busy one starves no other
        queue, write = outboxes[name].queue, outboxes[name].values.write
        taken: list[int] = []
        pages = fields[name]._pages
        moment, view = pages.now()
        for number, row in islice(pages.read_rows(moment), most):
            item, delay, key = pages.copy_of(row, view)
            command, earlier = divmod(number, JOBS_PER_COMMAND)
            text = write(item)
            size += len(queue) + len(text) + len(key or "")
            if number > last or (jobs and size > MAX_CHARACTERS):
                break
            taken.append(number)
            jobs.append((queue, 0 if earlier else command, text, delay, key))
        if taken:
            keys[name] = taken
    named = json.dumps(keys, separators=(",", ":"))
    return Move((TABLE, {"": tables.rev(TABLE, "")}, {"": named}, 0.0), jobs) if jobs else None


def drop_moved(state: State, tables: JobTables) -> None:
    """Is a part of each move. It drops only the named jobs, because the leader may have lacked one before a repair."""
    item = tables.table(TABLE).get("")
    for name, keys in json.loads(item.text if item else "{}").items():
        if name in state._inner.plan.outboxes:
            pages = vars(state)[name]._pages
            if gone := list(filter(pages.index.__contains__, keys)):
                pages.publish(gone, [])


def waiting_jobs(state: State) -> dict[str, int]:
    """Returns the number of jobs that have not moved, by queue."""
    return {each.queue: len(vars(state)[name]) for name, each in state._inner.plan.outboxes.items()}


class Mover:
    """Serves one node whose state has an `Outbox`."""

    def __init__(self, state: State, tables: JobTables, barrier: Callable[[], Awaitable[None]]) -> None:
        self._state = state
        self._fields = vars(state)
        self._names = list(state._inner.plan.outboxes)
        self._tables = tables
        self._barrier = barrier
        self._facts: NodeFacts | None = None
        self._forget_calls()

    def _forget_calls(self) -> None:
        self._calls: list[asyncio.Future[None]] = []
        """A future for each call that waits, in order."""
        self._held = 0
        """The number of calls that wait, or have not gone on yet."""
        self._timer: asyncio.TimerHandle | None = None

    def begin(self, facts: NodeFacts) -> None:
        """Moves jobs whenever this member leads, until the node closes."""
        self._facts = facts
        has_jobs = asyncio.Event()
        self._state._inner.on_job = has_jobs.set
        self._tables.listen(TABLE, self._on_move, facts.closing)
        facts.closing.add_done_callback(lambda _: self._end())
        step = partial(self._step, facts, has_jobs)
        repeat_until(facts.closing, "move the jobs of commands", step, _POLL_SECONDS, facts.log)

    def _end(self) -> None:
        self._state._inner.on_job = bool
        self._release(lambda: NodeClosed("the node is closed").once_sent(False))

    def in_child(self) -> None:
        """Forgets the tasks of the parent process."""
        self._state._inner.on_job = bool
        self._facts = None
        self._forget_calls()

    async def _step(self, facts: NodeFacts, has_jobs: asyncio.Event) -> bool:
        if not facts.led_term:
            return False
        if not any(self._fields[name] for name in self._names):
            has_jobs.clear()
            with suppress(TimeoutError):
                async with asyncio.timeout(_POLL_SECONDS):
                    await has_jobs.wait()
            return True
        last = max(next(reversed(self._fields[name]), 0) for name in self._names)
        await self._barrier()  # during an edit of a command, most voters must have confirmed these jobs
        move = next_move(self._state, self._tables, last)
        if move is None:
            return False
        tables = self._tables
        calls = [JobTables.new_job_id.call()] * move.lacking_ids
        ids = await tables._inner.call_many(calls) if calls else []
        if any(job[3] for job in move.jobs):
            tables.downtime.announce()
        with suppress(LeaseLost):  # a thread's fenced block may lend its condition to all writes of the process
            await tables.submit_first(JobTables.write_with_jobs.verb, *move.arguments(ids))
        if len(move.jobs) < _JOBS_PER_MOVE // 8 and not self._calls:
            await asyncio.sleep(_GATHERING_SECONDS)
        return True

    # ------------------------------------------------------------------ backpressure

    def _is_full(self) -> bool:
        for name in self._names:
            pages = self._fields[name]._pages
            if len(pages.index) > MAX_WAITING_JOBS or pages.size > MAX_WAITING_BYTES:
                return True
        return False

    def holding_back[A, R](self, submit: Callable[[A], Awaitable[R]]) -> Callable[[A], Awaitable[R]]:
        """Returns a function that first waits while too many jobs have not moved. Calls keep their order."""

        async def later(commands: Any) -> R:
            # A full disk refuses moves, so a command that frees space must not wait for one.
            if not all(map(self._state.makes_room, commands if type(commands) is list else [commands])):
                await self._until_room()
            return await submit(commands)

        def submit_in_turn(commands: A) -> Awaitable[R]:
            return later(commands) if self._held or self._is_full() else submit(commands)

        return submit_in_turn

    async def _until_room(self) -> None:
        """Raises Dropped if no job moves for `proposal_timeout`, and NodeClosed."""
        facts = self._facts
        if facts is None or facts.closing.done():  # the node raises its own error
            return
        facts.check_loop()
        call = facts.loop.create_future()
        self._calls.append(call)
        self._held += 1
        try:
            if self._is_full():
                self._timer = self._timer or facts.loop.call_later(facts.config.proposal_timeout, self._give_up)
            else:  # earlier calls are about to go on, and this one must follow them
                facts.loop.call_soon(self._release)
            await call
        finally:
            self._held -= 1

    def _on_move(self) -> None:
        if self._timer is not None and self._facts is not None and self._is_full():
            self._timer.cancel()
            self._timer = self._facts.loop.call_later(self._facts.config.proposal_timeout, self._give_up)
        else:
            self._release()

    def _give_up(self) -> None:
        self._release(lambda: Dropped("the command was not sent: too many jobs of an Outbox have not moved"))

    def _release(self, error: Callable[[], Exception] | None = None) -> None:
        if self._timer is not None:
            self._timer.cancel()
        calls, self._calls, self._timer = self._calls, [], None
        for call in calls:
            if call.done():
                continue
            if error is None:
                call.set_result(None)
            else:
                call.set_exception(error())
