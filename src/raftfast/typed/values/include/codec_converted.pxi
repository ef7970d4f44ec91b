# Converts the values that are stored as values of another type, a part of codec_c.pyx.
#
# This repeats the usual path of `down` and `up` of `Hook`. It makes no error: those methods then run again.

cdef list HOOK_LOCKS = _builtin_types.HOOK_LOCKS


cdef int prepare_converted(_Node node, object shape, dict made) except -1:
    """Fills the node of a timedelta, of a deque, or of the type of a hook."""
    node.cls = shape.kind
    if shape.head == "timedelta":
        node.kind = DURATION
        return 0
    if shape.head == "deque":
        node.kind, node.down, node.up, node.is_lossless = WRAPPED, shape.down, shape.up, True
    else:
        hook = shape.hook
        node.kind = WRAPPED if hook.is_lossless and isinstance(shape.inner, _shapes.DictShape) else HOOKED
        node.down, node.up = hook.encode, hook.decode
        node.is_lossless, node.runs_alone = hook.is_lossless, hook.runs_alone
        node.is_compared = _builtin_types.is_compared(node.cls)
        node.looks_mutable = node.kind == HOOKED and _singles.looks_mutable(node.cls)
    node.item = node_of(shape.inner, made if node.kind == WRAPPED else never_hidden(made))
    return 0


cdef inline object run_hook(_Node node, object function, object value):
    if not node.runs_alone:
        return function(value)
    lock = HOOK_LOCKS[0]
    lock.acquire()
    try:
        return function(value)
    finally:
        lock.release()


cdef object stored_for(_Node node, object value):
    """Takes a value of exactly the class of the node, and returns the one that is stored in its place."""
    try:
        if node.cls is OrderedDict and node.kind == WRAPPED:  # `dict` takes twice as long
            return {key: value[key] for key in value}
        stored = run_hook(node, node.down, value)
        if node.is_lossless:
            return stored
        again = run_hook(node, node.up, stored)
        if not (node.is_compared and (again == value) is False) and stored is not None and type(again) is node.cls:
            return stored
    except (MemoryError, RecursionError):
        raise
    except Exception:  # the shape meets it again, and turns it into Refused
        pass
    return node.shape.converted(value)


cdef object value_for(_Node node, object stored):
    try:
        return run_hook(node, node.up, stored)
    except (MemoryError, RecursionError):
        raise
    except Exception:  # the function may have changed `stored`, so the shape must read it again
        raise _Unusual
