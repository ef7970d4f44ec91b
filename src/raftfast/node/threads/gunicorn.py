"""Moves the background work of a node from gunicorn's master process to its workers.

With `--preload`, the master imports the application, and so starts its node. But the master calls `waitpid(-1)`, which
takes away the exit codes of the programs that a job starts. A job that crashes there also ends the whole server.

gunicorn has hooks only for its settings file, so this module looks for its `Arbiter` on the stack.
"""

import inspect
import logging
import os
import sys
from collections.abc import Callable
from contextlib import suppress
from functools import cache, partial
from traceback import walk_stack
from typing import Any

from raftfast.errors import ConfigError, NodeClosed
from raftfast.runtime.storage.disk import has_green_threads

from .hosted import STARTED, Hosted

_ARBITER = "gunicorn.arbiter"

_log = logging.getLogger("raftfast.node")


# ---------------------------------------------------------------------- the rules


def before_start(node: Hosted) -> None:
    """Prepares a node for the forks, if gunicorn's master starts it while it imports the application."""
    if node.mode != "member" and _variables_of("setup") is not None:
        node.run().leave_work_to_children()
    if has_green_threads():  # it is not refused now, because the program may close the node before any fork
        _before_worker_fork(partial(_refuse_green_fork, node))


def _refuse_green_fork(node: Hosted) -> None:
    if node.thread.running:
        text = (
            "after gevent's patch_all(), the master's node runs on in each worker of gunicorn: "
            "drop --preload, or start the node in the hook post_worker_init"
        )
        if not node.run().known().is_client:
            raise ConfigError(text)
        _warn_once(text)  # the copies of a client only log errors, and its workers serve


def _on_fork_in_master(node: Hosted, max_requests: int) -> None:
    """Ends the background work of gunicorn's master, which a program that starts gunicorn itself has begun."""
    has_work = node.thread.running and node.run().tasks.has_work
    if node.mode != "member":
        node.thread.call_soon(node.run().leave_work_to_children)
        if has_work and max_requests:
            _warn_once(
                "gunicorn's --max-requests replaces workers, and cuts their background work short after "
                "shutdown_timeout: give longer work a process of its own, see docs/workers.md"
            )
    elif has_work:
        _warn_once(
            "background work runs in gunicorn's master, which hides the exit codes of the programs that it starts: "
            'use mode="auto", so that it runs in the workers'
        )


def _before_worker_serves(node: Hosted) -> None:
    if node.config.background_work:
        with suppress(NodeClosed):  # it is a member, or was closed
            node.thread.call(lambda: node.run().work_in_child())
            node.is_started_by_fork = True


@cache
def _warn_once(text: str) -> None:
    _log.warning(text)


# ---------------------------------------------------------------------- the hooks


def _before_worker_fork(check: Callable[[], None]) -> None:
    """Adds a call to the `pre_fork` hook, if gunicorn is preloading. An error of that call ends the server."""
    if (variables := _variables_of("setup")) is not None:
        settings = variables["self"].cfg
        of_program = settings.pre_fork

        def pre_fork(server: object, worker: object) -> None:
            of_program(server, worker)
            check()

        settings.set("pre_fork", pre_fork)


def _after_fork_in_parent() -> None:
    if (worker := _new_worker(os.getpid())) is not None:
        for node in list(STARTED):
            _on_fork_in_master(node, worker.cfg.max_requests)


def _after_fork_in_child() -> None:
    """Lets a worker connect its nodes just before it serves.

    By then the worker has changed its user, gevent has patched the modules, and the program's hooks have run.
    """
    if (worker := _new_worker(os.getppid())) is not None:
        serve = worker.run

        def run() -> None:
            for node in list(STARTED):
                _before_worker_serves(node)
            serve()

        worker.run = run


def _new_worker(parent_pid: int) -> Any:
    """Returns the worker that is being forked, or None. A worker's own forks have the same frame on their stack."""
    variables = _variables_of("spawn_worker")
    return variables.get("worker") if variables is not None and variables["self"].pid == parent_pid else None


def _variables_of(method: str) -> dict[str, Any] | None:
    """Returns the local variables of a method of the `Arbiter`, if that is among the callers."""
    if _ARBITER in sys.modules:
        for frame, _ in walk_stack(inspect.currentframe()):
            if frame.f_code.co_name == method and frame.f_globals.get("__name__") == _ARBITER:
                return dict(frame.f_locals)
    return None


os.register_at_fork(after_in_parent=_after_fork_in_parent, after_in_child=_after_fork_in_child)
