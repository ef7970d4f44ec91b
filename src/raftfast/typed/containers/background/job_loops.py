"""A function that does the jobs of a queue while its node runs. Made by `SharedQueue.worker`."""

from __future__ import annotations

import logging
from collections.abc import Awaitable, Callable
from contextlib import AbstractAsyncContextManager
from functools import partial
from typing import Any, Protocol, TypeVar

from raftfast.errors import LeaseLost

from .work import BackgroundWork, Holding, Runner, Work, check_function, name_of

__all__ = ["worker"]

_F = TypeVar("_F", bound=Callable[..., Any])

_log = logging.getLogger("raftfast.node")


class _Job(AbstractAsyncContextManager[object], Holding, Protocol):
    id: int
    attempt: int

    def _has_lapsed(self) -> bool: ...

    def _enter_body(self) -> None: ...

    def _exit_body(self, kind: type[BaseException] | None) -> None: ...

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
    title = runner.work.title
    try:
        if for_thread is not None:
            error = await runner.call(job, for_thread(job))  # after a cancellation, the closing node gives the job back
        else:
            job._enter_body()  # `async with job` written out, which is quicker
            try:
                error = await runner.call(job, job)
            except BaseException as interruption:
                await job.__aexit__(type(interruption), interruption, None)
                raise
            job._exit_body(None)
        if error is not None:
            _log.error("%s has failed at job %d, attempt %d", title, job.id, job.attempt, exc_info=error)
        await job.finish(error)
        if job._has_lapsed():
            raise job._lost()
    except LeaseLost as lost:
        _log.warning("%s has lost job %d: %s", title, job.id, lost)
    finally:
        error = None  # from Python 3.12 on its traceback leads to this frame, and a cycle would wait for the collector
