"""The cluster's record of a periodic task, and which periods a process takes for done because of it.

Another process may have written the record, with a wrong clock or with another schedule. Three rules deal with that:

- A record from the future counts until it has stayed unchanged for a period. So a clock that is behind does not turn
  it back while others run the task, and a clock that was ahead holds the task back only for that long.
- A process that finds a run overdue first asks the others for their time. If one of them is still in the record's
  period, there was no outage: the asking clock is ahead, and leaves the next run to the others.
- A schedule that has not written the record waits for its next beginning, and never turns the record back.
"""

import asyncio
import json
import logging
import math
import os
import socket
import time
from collections.abc import Awaitable, Callable
from contextlib import suppress
from dataclasses import asdict, dataclass, fields, replace
from functools import partial

from raftfast.typed.containers.tables.tables import Tables

from .schedules import Days, Interval

_TABLE = "periodic"
"""Has a `Record` as JSON for each task, by its name."""

_MAX_OFFSET = 1.0
"""Seconds by which two clocks may differ without a warning."""

_ANSWER_TIME = 1.0
"""Seconds for which a process waits at most for the time of another one, before it does an overdue run."""

_WARNING_PAUSE = 3600.0

_log = logging.getLogger("raftfast.node")


@dataclass(frozen=True)
class Record:
    """The cluster's record of a task. The times are Unix times, or 0 if there is none."""

    period: float = 0.0
    """The beginning of the last period that is done."""
    last_run: float = 0.0
    last_success: float = 0.0
    errors: int = 0
    writer: str = ""
    """The process whose clock has given `period`."""
    doubted_at: float = 0.0
    """When a process first found `period` in its future, by that process's clock."""
    moved_to: float = 0.0
    """The first period of a schedule that has not run the task yet."""
    is_asking: bool = False
    """Whether a process that finds a run overdue waits for an answer."""
    answered_at: float = 0.0
    """The answer: the time of a process that is still in `period`."""

    @property
    def run(self) -> tuple[float, float]:
        """Tells the recorded run from all others."""
        return self.period, self.last_run


def record_of(tables: Tables, name: str) -> Record:
    """Returns the record of a task in this process's copy."""
    item = tables.table(_TABLE).get(name)
    stored = {} if item is None else json.loads(item.text)
    return Record(**{field.name: stored.get(field.name, field.default) for field in fields(Record)})


def _this_process() -> str:
    return f"{socket.gethostname()}, pid {os.getpid()}"


class Periods:
    """The periods of one task, as this process sees them in one run of its node."""

    def __init__(self, tables: Tables, name: str, schedule: Interval | Days) -> None:
        self._tables = tables
        self._name = name
        self._schedule = schedule
        self._first = -math.inf
        """No period that begins earlier is due."""
        self._own: float | None = None
        """The last period that this process has done. It does none twice, even if the record says otherwise."""
        self._warned_at = -math.inf
        self._doubted = ((0.0, 0.0), math.inf)
        """The last run that this process has found in its future, and the monotonic time until which it counts."""
        self._unopposed = 0.0
        """The period of the last record after which no process has denied that a run is overdue."""
        self._yields_until = -math.inf
        """The monotonic time until which this process leaves the task to others, because its clock is ahead."""

    async def begin(self) -> None:
        """Makes a task wait for its time of day if that is new or has changed. Needs a current copy of the tables."""
        await self._change(self._with_first_period)

    def _with_first_period(self, record: Record) -> Record:
        if self._begins_at(record.period):
            self._first = -math.inf
            return record
        period, self._first = self._schedule.period_at(time.time())
        if not record.period:
            return replace(record, period=period, writer=_this_process())
        if self._begins_at(record.moved_to):  # it has waited before a restart
            self._first = min(self._first, record.moved_to)
        return replace(record, moved_to=self._first)

    def _begins_at(self, moment: float) -> bool:
        return moment > 0 and self._schedule.period_at(moment)[0] == moment

    def due(self) -> float | None:
        """Returns the beginning of the present period, or None if that period is done."""
        period, end = self._schedule.period_at(time.time())
        self._first = min(self._first, end)  # the clock may have been set back
        is_done = period < self._first or period == self._own or self._covers(self._record, period)
        return None if is_done or time.monotonic() < self._yields_until else period

    def must_ask(self) -> bool:
        """Returns whether the last run is more than a period ago by this clock, and no other has been asked."""
        record = self._record
        if record.period in (0.0, self._unopposed):
            return False
        return time.time() > max(record.period, record.last_run) + self._patience(record.period)

    async def ask(self) -> None:
        """Finds out whether a run is overdue because of an outage, or because this clock is ahead."""
        asked = self._record.period
        now = time.time()
        begin, end = self._schedule.period_at(now)
        await self._change(partial(replace, is_asking=True, answered_at=0.0))
        await self._until(lambda record: not record.is_asking, min(_ANSWER_TIME, end - begin))
        answer = self._record.answered_at
        if 0 < answer < min(now - _MAX_OFFSET, begin):
            self._warn(repr(_this_process()), now - answer, "another process")
            self._yields_until = (
                time.monotonic() + self._schedule.period_at(answer)[0] + self._patience(answer) - answer
            )
        else:
            self._unopposed = asked

    async def pause(self, seconds: float) -> None:
        """Sleeps, but not while another process waits for an answer of this one."""
        await self._until(self._owes_answer, seconds)

    async def _until(self, condition: Callable[[Record], bool], seconds: float) -> None:
        with self._tables.watching(_TABLE, self._name) as watcher, suppress(TimeoutError):
            async with asyncio.timeout(seconds):
                while not condition(self._record):
                    watcher.event.clear()
                    await watcher.event.wait()

    def _owes_answer(self, record: Record) -> bool:
        return record.is_asking and record.period == self._schedule.period_at(time.time())[0]

    def _with_answer(self, record: Record) -> Record:
        return replace(record, is_asking=False, answered_at=time.time()) if self._owes_answer(record) else record

    def _patience(self, moment: float) -> float:
        """Returns the length of a period, and a head start for the processes whose clocks agree with the record."""
        begin, end = self._schedule.period_at(moment)
        return end - begin + min(max((end - begin) / 10, 1.0), 60.0)

    @property
    def _record(self) -> Record:
        return record_of(self._tables, self._name)

    def _covers(self, record: Record, period: float) -> bool:
        now = time.time()
        return record.period >= period and now < self._counts_until(record, now)

    def _is_from_the_future(self, record: Record, now: float) -> bool:
        """The record of the next period is not: clocks differ a little, and that run must not be repeated."""
        return record.period > self._schedule.period_at(now)[1]

    def _counts_until(self, record: Record, now: float) -> float:
        if record.doubted_at and self._is_from_the_future(record, now):
            return record.doubted_at + self._patience(record.period)
        run, until = self._doubted  # a wrong record stays wrong when its time comes near
        return now + until - time.monotonic() if run == record.run else math.inf

    def _warn(self, ahead: str, seconds: float, other: str) -> None:
        if time.monotonic() > self._warned_at + _WARNING_PAUSE:
            self._warned_at = time.monotonic()
            _log.warning(
                "the periodic task %r has a process, %s, whose clock was at least %.1f s ahead of the clock of %s: "
                "runs may be early or late; run NTP on both",
                self._name,
                ahead,
                seconds,
                other,
            )

    async def check_clock(self) -> float:
        """Warns of a record from the future, notes its age, and answers. Returns the seconds until a run may be due."""
        record = self._record
        now = time.time()
        if (ahead := max(record.period, record.last_run) - now) > _MAX_OFFSET:
            self._warn(
                repr(record.writer) if record.writer else "one with an older raftfast", ahead, repr(_this_process())
            )
        if self._is_from_the_future(record, now) and self._doubted[0] != record.run:
            self._doubted = record.run, time.monotonic() + self._patience(record.period)
        await self._change(lambda record: self._with_answer(self._with_doubt(record)))
        now = time.time()
        waits = (self._counts_until(self._record, now) - now, self._yields_until - time.monotonic())
        return min([self._schedule.period_at(now)[1] - now, *(each for each in waits if each > 0)])

    def _with_doubt(self, record: Record) -> Record:
        """The time is stored, because a process may not live for a whole period."""
        now = time.time()
        if self._is_from_the_future(record, now) and not 0 < record.doubted_at <= now + _MAX_OFFSET:
            return replace(record, doubted_at=now)
        return record

    def end_run(self, period: float, *, has_failed: bool) -> Callable[[], Awaitable[None]]:
        """Notes that this process has done a period. Returns the call that records it, which may be repeated.

        That call leaves a later record alone: after an outage, this process may no longer hold the lock.
        """
        self._own = period
        ended = time.time()

        def with_run(record: Record) -> Record:
            if self._covers(record, period):
                return record
            last_success = record.last_success if has_failed else ended
            return Record(period, ended, last_success, record.errors + has_failed, _this_process())

        return partial(self._change, with_run)

    async def _change(self, change: Callable[[Record], Record]) -> None:
        """Writes what `change` makes of the latest record, unless that is the same."""
        tables = self._tables
        while (changed := change(record := self._record)) != record:
            revs = {self._name: tables.rev(_TABLE, self._name)}
            conflict, _ = await tables.write(_TABLE, revs, {self._name: json.dumps(asdict(changed))}, 0.0)
            if conflict is None:
                return
