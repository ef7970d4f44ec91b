"""Threads of a node's own, for calls that can block for long.

The threads of the event loop's pool belong to the service. Its jobs may have them all, and would delay the node. A call
that never returns would block one of them, and delay the end of the process.
"""

from __future__ import annotations

import asyncio
import threading
from collections.abc import Callable
from concurrent.futures import Future
from typing import TypeVar

_T = TypeVar("_T")


def in_own_thread(name: str, call: Callable[[], _T]) -> Future[_T]:
    """Runs `call` in a new thread, which does not keep the process from ending. Returns a future for its result.

    Needs a running event loop. Cancelling the future does not end the call.
    """
    answer: Future[_T] = Future()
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
