# Frees much memory in a thread, a part of rows_c.pyx. Ten million rows take a third of a second, and the event loop may
# have dropped them.
#
# Ownership. The thread gets the only reference to what it frees.
#
# Overflow. A *weight* is the bytes of rows, plus a constant for each. It stays within a few times the process's memory.

cdef enum:
    KEY_WEIGHT = 256  # freeing a key takes about as long as freeing so many bytes
    KEPT_WEIGHT = 4096  # likewise for a row of a moment, whose objects lie all over the heap
    FREED_IN_A_STEP = 4 << 20
    FREED_AT_ONCE = 4 * FREED_IN_A_STEP
    PAUSE_MICROSECONDS = 100

cdef object is_finalizing = sys.is_finalizing, start_thread = start_new_thread
if "gevent.monkey" in sys.modules:  # a greenlet would free nothing until its thread waits, which may be never
    start_thread = sys.modules["gevent.monkey"].get_original("_thread", "start_new_thread")


cdef free_later(free, held):
    """Calls `free(held)` in a new thread. If there is none, the caller frees `held` at once by dropping it."""
    try:
        if not is_finalizing():
            start_thread(free, (held,))
    except (RuntimeError, MemoryError):
        pass


cdef void count_freed(int64_t* freed, Py_ssize_t weight) noexcept:
    """Adds a weight to that of the present step, and lets other threads run at the end of the step."""
    freed[0] += weight
    if freed[0] > FREED_IN_A_STEP:
        freed[0] = 0
        with nogil:  # without a pause, this thread would have the GIL again before another one wakes
            usleep(PAUSE_MICROSECONDS)
