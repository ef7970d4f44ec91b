"""Moves the background work of a node from gunicorn's master process to its workers.

With `--preload`, the master imports the application, and so starts its node. But the master calls `waitpid(-1)`, which
takes away the exit codes of the programs that a job starts. A job that crashes there also ends the whole server.

gunicorn has hooks only for its settings file, so this module looks for its `Arbiter` on the stack.
"""

from __future__ import annotations

import inspect
import os
import sys
from collections.abc import Callable
from traceback import walk_stack
from typing import Any

__all__ = ["at_worker_fork", "before_worker_fork", "is_preloading"]

_ARBITER = "gunicorn.arbiter"


def is_preloading() -> bool:
    """Returns whether the caller runs in gunicorn's master, which is importing the application."""
    return _variables_of("setup") is not None


def before_worker_fork(check: Callable[[], None]) -> None:
    """Adds a call to the `pre_fork` hook, if gunicorn is preloading. An error of that call ends the server."""
    if (variables := _variables_of("setup")) is not None:
        settings = variables["self"].cfg
        of_program = settings.pre_fork

        def pre_fork(server: object, worker: object) -> None:
            of_program(server, worker)
            check()

        settings.set("pre_fork", pre_fork)


def at_worker_fork(in_master: Callable[[int], object], in_worker: Callable[[], object]) -> None:
    """Calls these functions whenever gunicorn forks a worker from this process. `in_master` gets `max_requests`.

    `in_worker` runs just before the worker serves. By then the worker has changed its user, gevent has patched the
    modules, and the program's hooks have run.
    """

    def after_in_parent() -> None:
        if (worker := _new_worker(os.getpid())) is not None:
            in_master(worker.cfg.max_requests)

    def after_in_child() -> None:
        if (worker := _new_worker(os.getppid())) is not None:
            serve = worker.run

            def run() -> None:
                in_worker()
                serve()

            worker.run = run

    os.register_at_fork(after_in_parent=after_in_parent, after_in_child=after_in_child)


def _new_worker(parent_pid: int) -> Any:
    """Returns the worker that is being forked, or None. A worker's own forks have the same frame on their stack."""
    variables = _variables_of("spawn_worker")
    return variables.get("worker") if variables is not None and variables["self"].pid == parent_pid else None


def _variables_of(method: str) -> dict[str, Any] | None:
    """Returns the local variables of a method of the `Arbiter`, if that is among the callers."""
    if _ARBITER in sys.modules:
        for frame, _ in walk_stack(inspect.currentframe()):
            if frame.f_code.co_name == method and frame.f_globals.get("__name__") == _ARBITER:
                return frame.f_locals
    return None
