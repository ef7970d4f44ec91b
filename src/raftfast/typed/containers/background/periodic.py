"""A function that one process of the cluster runs for each period. Made by `Node.every`.

When a period begins, each process asks for the task's lock. The holder runs the function unless the task's record
already has that period, and writes the record before it releases the lock.
"""

from __future__ import annotations

import asyncio
import inspect
import json
import logging
import re
import time
from collections.abc import Callable
from dataclasses import asdict, dataclass, fields, replace
from datetime import time as TimeOfDay
from datetime import tzinfo
from functools import partial
from typing import Any, TypeVar

from raftfast.durations import Duration
from raftfast.errors import LeaseLost
from raftfast.typed.containers.locks import Lease, Lock, acquire_patiently
from raftfast.typed.containers.tables.tables import Tables

from .schedules import Days, Interval, schedule_of
from .work import BackgroundWork, Runner, Work, check_function, name_of

__all__ = ["Record", "every", "record_of"]

_F = TypeVar("_F", bound=Callable[..., Any])

_TABLE = "periodic"
"""Has a `Record` as JSON for each task, by its name."""

_MAX_SLEEP = 10.0
"""Seconds after which a waiting task looks at the wall clock again, which may have been set meanwhile."""

_MAX_SKEW = 3600.0
"""A record from further in the future was written by a wrong clock. It must not stop the task until then."""

_log = logging.getLogger("raftfast.node")


@dataclass(frozen=True)
class Record:
    """The cluster's record of a task. The times are Unix times, or 0 if there is none."""

    period: float = 0.0
    """The beginning of the last period that is done."""
    last_run: float = 0.0
    last_success: float = 0.0
    errors: int = 0


def record_of(tables: Tables, name: str) -> Record:
    """Returns the record of a task in this process's copy."""
    item = tables.table(_TABLE).get(name)
    stored = {} if item is None else json.loads(item.text)
    return Record(**{field.name: stored.get(field.name, field.default) for field in fields(Record)})


def every(
    background: BackgroundWork,
    lock_named: Callable[[str], Lock],
    period: Duration | None,
    at: str | TimeOfDay | None,
    tz: str | tzinfo | None,
    name: str | None,
    for_thread: Callable[[Lease], object] | None = None,
) -> Callable[[_F], _F]:
    """Returns the decorator that `Node.every` describes. Raises TypeError or ValueError.

    With `for_thread`, the function runs in a thread, and gets what `for_thread` makes of the lease.
    """
    schedule = schedule_of(period, at, tz)
    in_thread = for_thread is not None
    if not isinstance(name, str | None):
        raise TypeError(f"name must be a str, not {type(name).__name__}")

    def register(function: _F) -> _F:
        counts = (1, 0) if _names_a_lease(function) else (0, 1)
        takes_lease = check_function(function, counts, in_thread=in_thread) == 1

        def arguments(lease: Lease) -> list[object]:
            return [lease if for_thread is None else for_thread(lease)] if takes_lease else []

        called = name or name_of(function)
        task = _Periodic(called, lock_named(f"every {called}"), schedule, arguments)
        background.add(Work(task.title, task.step, function, in_thread), "give one of them another name=")
        background.periodic_names.add(task.name)
        return function

    return register


def _names_a_lease(function: Callable[..., Any]) -> bool:
    """Returns whether a function needs an argument that is a lease by its name or its hint.

    The wrapper of a decorator often takes any arguments. It may fill others in, so their number does not tell.
    """
    try:
        parameters = inspect.signature(function).parameters.values()
    except (TypeError, ValueError):  # it is no function, or a built-in one without a signature
        return False
    needed = (each for each in parameters if each.default is each.empty)
    return any(each.name == "lease" or re.search(r"\bLease\b", str(each.annotation)) for each in needed)


class _Periodic:
    def __init__(
        self, name: str, lock: Lock, schedule: Interval | Days, arguments: Callable[[Lease], list[object]]
    ) -> None:
        self.name = name
        self.title = f"the periodic task {name!r}"
        self._tables = lock._access.tables
        self._lock = lock
        self._schedule = schedule
        self._arguments = arguments
        self._own: tuple[Runner, float] | None = None
        """The last period that this process has done. It does none twice, even if the record says otherwise."""

    def _due(self, runner: Runner) -> float | None:
        """Returns the beginning of the present period, or None if that period is done."""
        now = time.time()
        period, _ = self._schedule.period_at(now)
        return None if self._own == (runner, period) or self._is_recorded(period) else period

    def _is_recorded(self, period: float) -> bool:
        return period <= record_of(self._tables, self.name).period <= time.time() + _MAX_SKEW

    async def step(self, runner: Runner) -> None:
        """Waits until a period is due, and does it unless another process is faster."""
        while self._due(runner) is None:
            now = time.time()
            await asyncio.sleep(min(self._schedule.period_at(now)[1] - now, _MAX_SLEEP))
        lease = await acquire_patiently(self._lock)
        try:
            if runner.work.in_thread:
                await self._hold_for_thread(runner, lease)
            else:
                async with lease:
                    await self._run_if_due(runner, lease)
        except LeaseLost as lost:
            if runner.is_busy:
                _log.warning("%s has lost its lock, so another process may run it again: %s", self.title, lost)

    async def _hold_for_thread(self, runner: Runner, lease: Lease) -> None:
        """A thread can't be cancelled. So a cancellation leaves the lock to expire."""
        try:
            await self._run_if_due(runner, lease)
            lease.check()
        except Exception:
            await lease.release()
            raise
        await lease.release()

    async def _run_if_due(self, runner: Runner, lease: Lease) -> None:
        """The holder of the lock has applied all records that earlier holders wrote in time."""
        period = self._due(runner)
        if period is None:
            return
        runner.is_busy = True
        if isinstance(self._schedule, Days) and not self._tables.rev(_TABLE, self.name):
            await self._record(runner, period, lambda record: record)  # a new task waits for its time of day
            return
        lease.check()
        error = await runner.call(lease, *self._arguments(lease))
        now = time.time()
        if error is None:
            await self._record(runner, period, lambda record: replace(record, last_run=now, last_success=now))
            return
        if isinstance(error, LeaseLost):
            lease.check()  # if this is the lease that was lost, the period is not done
        _log.error("%s has failed", self.title, exc_info=error)
        await self._record(runner, period, lambda record: replace(record, last_run=now, errors=record.errors + 1))

    async def _record(self, runner: Runner, period: float, change: Callable[[Record], Record]) -> None:
        """Records that a period is done. If the wait is cancelled, the node still does it."""
        self._own = (runner, period)
        write = partial(self._write, period, change)
        await asyncio.wait([self._tables.errands.start(f"record a run of {self.title}", write)])

    async def _write(self, period: float, change: Callable[[Record], Record]) -> None:
        """Leaves a later record alone: after an outage, this process may no longer hold the lock."""
        tables = self._tables
        while not self._is_recorded(period):
            text = json.dumps(asdict(replace(change(record_of(tables, self.name)), period=period)))
            conflict, _ = await tables.write(_TABLE, {self.name: tables.rev(_TABLE, self.name)}, {self.name: text}, 0.0)
            if conflict is None:
                return
