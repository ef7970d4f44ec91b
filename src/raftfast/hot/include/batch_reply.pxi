# The futures that `Intake.submit` returns. Included by batch_c.pyx.
#
# A `_Reply` is cheaper than an `asyncio.Future`: its creation does not call the event loop, and one callback of the
# loop wakes all replies of a batch. Otherwise it behaves like one, which tests/hot/test_reply.py checks. It stores only
# answers itself. Errors, cancellation and rare questions are left to a real future, so that the rules of the running
# Python version apply.

from asyncio import Future

cdef extern from "Python.h":
    object PyContext_CopyCurrent()
    int PyContext_Enter(object context) except -1
    int PyContext_Exit(object context) except -1
    void PyErr_SetObject(object kind, object value)

cdef enum:
    PENDING
    ANSWERED  # `outcome` is the answer
    ENDED     # `outcome` is an `asyncio.Future` that has failed or was cancelled


_C_METHOD = type(str.join)


@cython.final
@cython.freelist(1024)
cdef class _Reply:
    """The future of one command. All replies of a batch belong to the same event loop."""

    cdef object loop
    cdef object outcome
    cdef object callback
    cdef object context  # None if there is no callback
    cdef list more       # the callbacks after the first one, each with its context
    cdef int state
    cdef public bint _asyncio_future_blocking
    cdef dict __dict__
    cdef object __weakref__

    @property
    def __class__(self):
        """`asyncio.Future`, so that `isinstance` is true."""
        return Future

    def __await__(self):
        cdef _Awaiting awaiting = _Awaiting.__new__(_Awaiting)
        awaiting.reply = self
        return awaiting

    def __iter__(self):
        return self.__await__()

    def get_loop(self):
        return self.loop

    def done(self):
        return self.state != PENDING

    def cancelled(self):
        return self.state == ENDED and self.outcome.cancelled()

    def result(self):
        return self.outcome if self.state == ANSWERED else self.as_future().result()

    def exception(self):
        return None if self.state == ANSWERED else self.as_future().exception()

    def add_done_callback(self, fn, *, context=None):
        if context is None:
            context = PyContext_CopyCurrent()
        if self.state != PENDING:
            self.loop.call_soon(fn, argument_of(fn, self), context=context)
        elif self.context is None:
            self.callback = fn
            self.context = context
        elif self.more is None:
            self.more = [(fn, context)]
        else:
            self.more.append((fn, context))

    def remove_done_callback(self, fn):
        cdef list callbacks = self.callbacks()
        cdef list kept = [each for each in callbacks if each[0] != fn]
        if len(kept) != len(callbacks):
            self.callback, self.context = kept[0] if kept else (None, None)
            self.more = kept[1:] or None
        return len(callbacks) - len(kept)

    def set_result(self, result):
        if self.state != PENDING:
            self.as_future().set_result(result)  # raises InvalidStateError
        self.end(ANSWERED, result)

    def set_exception(self, exception):
        future = self.as_future() if self.state != PENDING else Future(loop=self.loop)
        future.set_exception(exception)
        self.end(ENDED, future)

    def cancel(self, msg=None):
        if self.state != PENDING:
            return self.as_future().cancel(msg)
        future = Future(loop=self.loop)
        future.cancel(msg)
        self.end(ENDED, future)
        return True

    cdef int end(self, int state, object outcome) except -1:
        self.state = state
        self.outcome = outcome
        if self.context is not None:
            wake_soon([self])
        return 0

    cdef bint settle(self, object result) except -1:
        """Takes the answer or the error of a command. Returns whether the caller must wake this reply."""
        if isinstance(result, Exception):
            future = Future(loop=self.loop)
            future.set_exception(result)
            self.state = ENDED
            self.outcome = future
        else:
            self.state = ANSWERED
            self.outcome = result
        return self.context is not None

    def __repr__(self):
        return repr(self.as_future())

    # asyncio and debuggers use these names of a future, too.

    _loop = property(get_loop)
    _state = property(lambda self: (<_Reply>self).as_future()._state)
    _result = property(lambda self: (<_Reply>self).as_future()._result)
    _exception = property(lambda self: (<_Reply>self).as_future()._exception)
    _callbacks = property(lambda self: (<_Reply>self).as_future()._callbacks)
    _cancel_message = property(lambda self: (<_Reply>self).as_future()._cancel_message)
    _source_traceback = None

    @property
    def _log_traceback(self):
        return self.as_future()._log_traceback

    @_log_traceback.setter
    def _log_traceback(self, value):
        self.as_future()._log_traceback = value

    @property
    def _asyncio_awaited_by(self):
        """The tasks that await this reply, or None. The call graphs of asyncio ask for them.

        asyncio records them only for its own futures. A task that awaits a future adds one of its methods as a
        callback.
        """
        owners = [getattr(callback, "__self__", None) for callback, _ in self.callbacks()]
        return frozenset([owner for owner in owners if getattr(owner, "_fut_waiter", None) is self]) or None

    def _make_cancelled_error(self):
        return self.as_future()._make_cancelled_error()

    cdef list callbacks(self):
        """Returns the callbacks that still wait for an outcome, each with its context."""
        if self.state != PENDING or self.context is None:
            return []
        return [(self.callback, self.context), *(self.more or ())]

    cdef object as_future(self):
        """Returns an `asyncio.Future` in the same state."""
        if self.state == ENDED:
            return self.outcome
        future = Future(loop=self.loop)
        if self.state == ANSWERED:
            future.set_result(self.outcome)
        for callback, context in self.callbacks():
            future.add_done_callback(callback, context=context)
        return future


@cython.final
@cython.freelist(64)
cdef class _Awaiting:
    """The iterator of one `await`."""

    cdef _Reply reply
    cdef bint has_waited

    def __iter__(self):
        return self

    def __next__(self):
        cdef _Reply reply = self.reply
        if reply.state == PENDING:
            if self.has_waited:
                raise RuntimeError("await wasn't used with future")
            self.has_waited = True
            reply._asyncio_future_blocking = True
            return reply
        if reply.state == ANSWERED and (
            reply.outcome is None or PyBytes_Check(reply.outcome) or type(reply.outcome) is int  # the index of a read
        ):
            # The plain statement only returns NULL from `tp_iternext`, so no traceback is built.
            if reply.outcome is not None:
                PyErr_SetObject(StopIteration, reply.outcome)
            raise StopIteration
        raise StopIteration(reply.result())

    def send(self, value):
        return self.__next__()

    def throw(self, kind, value=None, traceback=None):
        given = [each for each in (kind, value, traceback) if each is not None]
        return Future(loop=self.reply.loop).__await__().throw(*given)

    def close(self):
        pass


@cython.final
cdef class _NewReply:
    """The callable that `future_factory` returns. Each call creates a reply."""

    cdef object loop

    def __call__(self):
        return new_reply(self.loop)


cdef inline _Reply new_reply(object loop):
    cdef _Reply reply = _Reply.__new__(_Reply)
    reply.loop = loop
    return reply


def future_factory(loop):
    cdef _NewReply factory = _NewReply.__new__(_NewReply)
    factory.loop = loop
    return factory


cdef int wake_soon(list replies) except -1:
    """Has the event loop call the callbacks of replies that have an outcome."""
    if replies:
        (<_Reply>replies[0]).loop.call_soon(_wake, replies)
    return 0


def _wake(list replies):
    """Calls the callbacks of replies that have an outcome, each in its context."""
    cdef _Reply reply
    cdef Py_ssize_t at = 0
    try:
        for at, reply in enumerate(replies):
            while reply.context is not None:
                callback = reply.callback
                context = reply.context
                reply.callback, reply.context = reply.more.pop(0) if reply.more else (None, None)
                call_back(reply, callback, context)
    except BaseException:  # This stops the event loop. Wake the remaining callers if it restarts.
        reply.loop.call_soon(_wake, replies[at:])
        raise


cdef inline object argument_of(object callback, _Reply reply):
    """Returns what a callback gets. `asyncio.Future.exception` and its like are written in C and need a real future."""
    return reply.as_future() if type(callback) is _C_METHOD else reply


cdef int call_back(_Reply reply, object callback, object context) except -1:
    """Calls a callback as an event loop does: only SystemExit and KeyboardInterrupt leave it."""
    try:
        PyContext_Enter(context)
        try:
            callback(argument_of(callback, reply))
        finally:
            PyContext_Exit(context)
    except (SystemExit, KeyboardInterrupt):
        raise
    except BaseException as error:
        reply.loop.call_exception_handler(
            {"message": f"Exception in callback {callback!r}", "exception": error, "future": reply}
        )
    return 0
