"""Turns the methods of an object in the node's thread into blocking ones, with the same signature."""

import asyncio
import functools
from collections.abc import AsyncIterator, Callable, Coroutine, Iterator
from typing import Any, Concatenate

from raftfast.errors import NodeClosed, ProposalTimeout, TimedOut
from raftfast.node.threads.loop_thread import LoopThread

_END: Any = object()
_NOTHING: Any = object()


class Wrapper[X]:
    """Wraps an object of the node's thread for use in other threads."""

    def __init__(self, thread: LoopThread, inner: X) -> None:
        self._thread = thread
        self._inner = inner


def waits[X, **P, R](
    function: Callable[Concatenate[X, P], Coroutine[Any, Any, R]], late: type[TimedOut] = ProposalTimeout
) -> Callable[Concatenate[Wrapper[X], P], R]:
    """Turns a coroutine method into a blocking one."""

    @functools.wraps(function)
    def call(wrapper: Wrapper[X], /, *args: P.args, **kwargs: P.kwargs) -> R:
        # An iterator may block, so read it in this thread and not in the node's.
        given: Any = [list(each) if isinstance(each, Iterator) else each for each in args]
        return wrapper._thread.run(function(wrapper._inner, *given, **kwargs), late)

    return call


def iterates[X, **P, R](
    function: Callable[Concatenate[X, P], AsyncIterator[R]],
) -> Callable[Concatenate[Wrapper[X], P], Iterator[R]]:
    """Turns a method that returns an async iterator into one that returns an ordinary iterator."""

    @functools.wraps(function)
    def iterate(wrapper: Wrapper[X], /, *args: P.args, **kwargs: P.kwargs) -> Iterator[R]:
        return Stream(wrapper._thread, function(wrapper._inner, *args, **kwargs))

    return iterate


class Stream[R](Iterator[R]):
    """An iterator over a stream of the node's thread. After a timeout or an interrupt, it goes on where it was."""

    def __init__(self, thread: LoopThread, stream: Any) -> None:
        self._found: Any = _NOTHING
        """The next value. The loop puts it here, so that it stays if the thread has stopped waiting."""
        self._has_begun = False
        self._is_closed = False
        self._thread = thread
        self._stream = stream
        self._end = lambda: asyncio.ensure_future(stream.aclose())
        thread.when_freed(self, self._end)

    async def _fetch(self) -> None:
        if self._found is _NOTHING:
            self._found = await anext(self._stream, _END)

    def __next__(self) -> R:
        if self._is_closed:
            raise StopIteration
        if self._found is _NOTHING:
            try:
                self._thread.run(self._fetch(), TimedOut, is_endless=True)
            except NodeClosed as error:
                was_waiting = error.may_take_effect
                if not (self._has_begun or was_waiting):
                    raise
                self._found = _END  # the node ended, and the stream with it
        found: R = self._found
        if found is _END:
            raise StopIteration
        self._has_begun = True
        self._found = _NOTHING
        return found

    def close(self) -> None:
        """Ends the iteration."""
        self._is_closed = True
        self._thread.call_soon(self._end)


def reads[X, **P, R](function: Callable[Concatenate[X, P], R]) -> Callable[Concatenate[Wrapper[X], P], R]:
    """Passes a method through that only reads local data, and so needs no turn of the event loop."""

    @functools.wraps(function)
    def call(wrapper: Wrapper[X], /, *args: P.args, **kwargs: P.kwargs) -> R:
        return function(wrapper._inner, *args, **kwargs)

    return call
