"""Runs a node as the lifespan of an ASGI application.

A web server has its own signal handlers, and waits for the application to start. So a signal that stops the server also
cancels a node that is still starting. Servers go on serving if the lifespan ends by an error. So the server is then
asked to stop, and the process ends as failed.
"""

import asyncio
import inspect
import logging
from collections.abc import AsyncIterator
from contextlib import AbstractAsyncContextManager, AsyncExitStack, asynccontextmanager
from traceback import walk_stack
from typing import Protocol

from .exiting import is_server, stop_server
from .signals import followed_by

_OWN_STOP_SECONDS = 1.0
"""A server that was starting or stopping ends within this time, with its own exit code."""

_log = logging.getLogger("raftfast.node")


class _Node(AbstractAsyncContextManager[object], Protocol):
    @property
    def failure(self) -> BaseException | None: ...
    @property
    def ready(self) -> bool: ...


@asynccontextmanager
async def lifespan(node: _Node, app: object) -> AsyncIterator[None]:
    """Runs the node while the body runs: the time in which the server accepts requests."""
    loop = asyncio.get_running_loop()
    task = asyncio.current_task()
    is_served = app is not None or _is_called_by_asgi()
    left_by: BaseException | None = None
    try:
        async with AsyncExitStack() as stack:
            with followed_by(lambda: task is not None and loop.call_soon_threadsafe(task.cancel)):
                await stack.enter_async_context(node)
            try:
                yield
            except BaseException as error:  # a TaskGroup around this block cancels it at an error
                left_by = error
                raise
    finally:
        if is_server() and node.failure is not None:
            stop_server()
        elif is_server() and is_served and left_by is not None:
            loop.call_later(_OWN_STOP_SECONDS, _stop_if_running, node, left_by)


def _is_called_by_asgi() -> bool:
    """Returns whether an ASGI server waits for the caller. Any other program gets an error itself, and may go on.

    An application's own lifespan need not pass its `app` on, so only the stack shows this.
    """
    scopes = (frame.f_locals.get("scope") for frame, _ in walk_stack(inspect.currentframe()))
    return any(isinstance(scope, dict) and scope.get("type") == "lifespan" for scope in scopes)


def _stop_if_running(node: _Node, error: BaseException) -> None:
    if is_server() and not node.ready:
        _log.critical("the server stops, because an error has ended its lifespan and its node: %r", error)
        stop_server()
