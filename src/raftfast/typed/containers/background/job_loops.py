"""A function that does the jobs of a queue while its node runs. Made by `SharedQueue.worker`."""

from __future__ import annotations

import logging
from collections.abc import Awaitable, Callable
from contextlib import AbstractAsyncContextManager
from functools import partial
from typing import Any, Protocol, TypeVar

from raftfast.errors import LeaseLost

from .work import BackgroundWork, Runner, Work, check_function, name_of

__all__ = ["worker"]

_F = TypeVar("_F", bound=Callable[..., Any])

_log = logging.getLogger("raftfast.node")


class _Job(AbstractAsyncContextManager[object], Protocol):
    id: int
    attempt: int

    async def finish(self, error: BaseException | None = None) -> None: ...


def worker(
    background: BackgroundWork,
    queue: str,
    claim: Callable[[], Awaitable[_Job]],
    concurrency: int,
    for_thread: Callable[[Any], object] | None,
) -> Callable[[_F], _F]:
    """Returns the decorator of `queues.worker_for`. Raises ValueError."""
    if type(concurrency) is not int or concurrency < 1:
        raise ValueError(f"concurrency must be a positive integer, not {concurrency!r}")
    in_thread = for_thread is not None

    def register(function: _F) -> _F:
        check_function(function, (1,), in_thread=in_thread)
        title = f"the worker {name_of(function)!r} of the queue {queue!r}"
        step = partial(_do_job, claim, for_thread)
        background.add(Work(title, step, function, in_thread, concurrency), "raise its concurrency= instead")
        return function

    return register


async def _do_job(
    claim: Callable[[], Awaitable[_Job]], for_thread: Callable[[Any], object] | None, runner: Runner
) -> None:
    job = await claim()
    runner.is_busy = True

    async def call(argument: object) -> Exception | None:
        error = await runner.call(argument)
        if error is not None:
            _log.error("%s has failed at job %d, attempt %d", runner.work.title, job.id, job.attempt, exc_info=error)
        return error

    error = None
    try:
        if for_thread is not None:
            await job.finish(await call(for_thread(job)))  # after a cancellation, the closing node gives the job back
        else:
            async with job:
                if (error := await call(job)) is not None:
                    raise error
    except Exception as raised:
        if raised is error:
            return
        if not isinstance(raised, LeaseLost):
            raise
        _log.warning("%s has lost job %d: %s", runner.work.title, job.id, raised)
