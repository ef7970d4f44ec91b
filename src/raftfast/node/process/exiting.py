"""Ends a process with exit code 1 if it would otherwise run on without its node, so that a supervisor restarts it."""

import asyncio
import logging
import os
import signal
import sys
import threading
from contextlib import suppress

from raftfast.process_hooks import AT_EXIT, IN_FORKED_CHILD

from . import signals

CLOSE_SECONDS = 10.0
"""Seconds in which a program must close a node that has failed, if it wants to go on."""

_STOP_SECONDS = 5.0
"""Seconds for which a program that has missed that time may clean up."""

_SERVER_STOP_SECONDS = 30.0
"""Seconds for which a server may finish its requests. An endless response would keep uvicorn alive."""

_log = logging.getLogger("raftfast.node")

_must_fail = False
_is_started_by_main = False
_main_loop: asyncio.AbstractEventLoop | None = None


def is_test() -> bool:
    """Returns whether pytest runs in this process. Its children inherit only the variables."""
    return "_pytest" in sys.modules and not os.environ.keys().isdisjoint(("PYTEST_VERSION", "PYTEST_CURRENT_TEST"))


def is_server() -> bool:
    """Returns whether the caller runs in the main thread of a server, which most servers show by handling SIGTERM."""
    return signals.in_main_thread() and (signals.program_handles_term() or _is_hypercorn_worker()) and not is_test()


def _is_hypercorn_worker() -> bool:
    """Hypercorn stops its workers by an event of `multiprocessing`, so they have no handler for SIGTERM."""
    if (multiprocessing := sys.modules.get("multiprocessing")) is None:
        return False
    process = multiprocessing.current_process()
    module = getattr(getattr(process, "_target", None), "__module__", None) or ""
    return module.startswith("hypercorn.") and process.pid == os.getpid()


def _exit_code() -> int:
    """Hypercorn replaces a worker that ends with 0. After any other code it ends itself, and may report success."""
    return 0 if _is_hypercorn_worker() else 1


def note_starter() -> None:
    """Learns how to reach the main thread later. Call it in the thread that asks for the start of a node."""
    global _is_started_by_main, _main_loop
    if signals.in_main_thread():
        _is_started_by_main = True
        with suppress(RuntimeError):
            _main_loop = asyncio.get_running_loop()


def stop_server(patience: float = _SERVER_STOP_SECONDS) -> None:
    """Asks the server to stop, and ends it after `patience` seconds. For the event loop of the main thread.

    Servers that were stopped by SIGTERM exit successfully, or kill themselves by another SIGTERM. Supervisors that
    restart a service after failures take both for a clean end.
    """
    _fail_within(patience)
    if not signals.program_handles_term():
        asyncio.get_running_loop().call_soon(sys.exit, _exit_code())  # servers catch what a lifespan raises
        return
    signal.raise_signal(signal.SIGTERM)
    signal.pthread_sigmask(signal.SIG_BLOCK, {signal.SIGTERM})  # holds back the other one


def end_process(error: BaseException) -> None:
    """Ends the process, because nobody has closed the node that failed with `error`. Any thread may call it."""
    _log.critical("the process ends, because its node has failed: %r", error)
    _fail_within(_STOP_SECONDS)
    if _main_loop is not None and _main_loop.is_running():
        with suppress(RuntimeError):  # it has just closed, so the program is ending
            _main_loop.call_soon_threadsafe(stop_server, _STOP_SECONDS)
    elif _is_started_by_main and callable(signal.getsignal(signal.SIGTERM)):
        signal.pthread_kill(threading.main_thread().ident or 0, signal.SIGTERM)
    else:
        _exit_if_failed()


def _fail_within(seconds: float) -> None:
    """Sets the exit code, and ends the process after this time if it has not ended by itself."""
    global _must_fail
    _must_fail = True
    timer = threading.Timer(seconds, _exit_if_failed)
    timer.daemon = True
    try:
        timer.start()
    except RuntimeError:  # no thread can be started
        _exit_if_failed()


def _exit_if_failed() -> None:
    """Ends the process after all later exit handlers have run: an exit handler can't set the exit code."""
    if _must_fail:
        logging.shutdown()
        for stream in (sys.stdout, sys.stderr):
            with suppress(AttributeError, OSError, ValueError):  # there is none, or it is closed
                stream.flush()
        os._exit(_exit_code())


def _in_child() -> None:
    global _must_fail, _main_loop
    _must_fail = False
    _main_loop = None


AT_EXIT.append(_exit_if_failed)
IN_FORKED_CHILD.append(_in_child)
