"""Threads of a node's own: one for each call that can block for long, and workers, which do their jobs in order.

The threads of the event loop's pool belong to the service. Its jobs may have them all, and would delay the node. A call
that never returns would block one of them, and delay the end of the process.

A worker starts its thread at once, because later the process may have reached its limit of threads, or be ending.
"""

import asyncio
import contextvars
import queue
import threading
import weakref
from collections.abc import Callable
from concurrent.futures import Executor, Future, ThreadPoolExecutor
from functools import partial
from typing import Any

type NewWorker = Callable[[str], Executor]
"""Creates a worker. The argument is the name of its thread."""


def in_own_thread[T](name: str, call: Callable[[], T]) -> Future[T]:
    """Runs `call` in a new thread, which does not keep the process from ending. Returns a future for its result.

    Needs a running event loop. Cancelling the future does not end the call.
    """
    answer: Future[T] = Future()
    answer.set_running_or_notify_cancel()  # from now on, a caller that gives up does not cancel it for the others

    def run() -> None:
        try:
            result = call()
        except BaseException as error:
            answer.set_exception(error)
        else:
            answer.set_result(result)

    try:
        threading.Thread(target=run, name=name, daemon=True).start()
    except RuntimeError:  # no thread can be started, but the event loop may have an idle one
        asyncio.get_running_loop().run_in_executor(None, run)
    return answer


def joined_worker(name: str) -> Executor:
    """Returns a worker that Python joins when the main thread ends. From then on it refuses jobs."""
    worker = ThreadPoolExecutor(1, name)
    worker.submit(int)
    return worker


class DaemonWorker(Executor):
    """A worker that also takes jobs after the main thread has ended.

    Its owner must call `shutdown` before the interpreter ends. Otherwise Python may end the thread in the middle of a
    job, which aborts the process if that job is in a C++ library.
    """

    def __init__(self, name: str) -> None:
        self._jobs: queue.SimpleQueue[object] = queue.SimpleQueue()
        self._guard = threading.Lock()
        self._is_shut_down = False
        alive = weakref.ref(self, self._jobs.put)
        empty = contextvars.Context()  # or the thread may inherit the `timeout` of the node's start
        self._thread = threading.Thread(target=_serve, args=[self._jobs, alive], name=name, daemon=True, context=empty)
        self._thread.start()

    def submit[**P, T](self, work: Callable[P, T], /, *args: P.args, **kwargs: P.kwargs) -> Future[T]:
        """Queues a job. Raises RuntimeError after `shutdown`."""
        future: Future[T] = Future()
        with self._guard:
            if self._is_shut_down:
                raise RuntimeError("the worker has ended")
            self._jobs.put(partial(_do, [future], partial(work, *args, **kwargs)))
        return future

    def shutdown(self, wait: bool = True, *, cancel_futures: bool = False) -> None:
        """Ends the thread after all queued jobs. `cancel_futures` is not supported."""
        if cancel_futures:
            raise NotImplementedError("a node's jobs are never cancelled together")
        with self._guard:
            self._is_shut_down = True
            self._jobs.put(None)
        if wait:
            self._thread.join()


def _serve(jobs: queue.SimpleQueue[object], alive: weakref.ref[DaemonWorker]) -> None:
    """Ends at the first item that is no job. `alive` arrives if the worker is freed, as after a failed start."""
    while isinstance(job := jobs.get(), partial):
        job()
        del job  # it may hold a large state


def _do(futures: list[Future[Any]], work: Callable[[], object]) -> None:
    """Runs a job, and takes its future out of the list: an error's traceback keeps this frame, and would be a cycle."""
    if futures[0].set_running_or_notify_cancel():
        try:
            result = work()
        except BaseException as error:
            futures.pop().set_exception(error)
        else:
            futures.pop().set_result(result)
