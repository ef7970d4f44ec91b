# How the writer's thread uses the cipher of an encrypted link. Included by disk_c.pyx.
#
# The thread calls the cipher with the lane's lock held, and only after it has checked `must_stop`. So the cipher is
# free when `take_back` returns, and the event loop's next record follows the thread's last one.

cdef dict ENCRYPTED_LOANS = {}
"""The cipher and the writer of each lane that is lent with one. This keeps them alive, so that the garbage collector,
which may run in the writer's thread now, never ends the writer from there."""

cdef bint interpreter_ends = False


def _stop_encrypted_loans():
    """Waits until no writer's thread needs the GIL, and keeps them from taking it again. Runs at exit.

    A thread that asks for the GIL later never returns, and would keep its lane locked.
    """
    global interpreter_ends
    cdef Lane lane
    interpreter_ends = True
    for lane in list(ENCRYPTED_LOANS):
        if lane._lane.process == getpid():
            lock_with_gil(lane._lane)
            pthread_mutex_unlock(&lane._lane.lock)


atexit.register(_stop_encrypted_loans)


cdef inline bint must_stop(_Lane *lane) noexcept nogil:
    """Returns whether the thread may no longer use the link or its cipher. Call it with the lock held."""
    return lane.is_back or (lane.cipher != NULL and interpreter_ends)


cdef void cut_link(_Lane *lane) noexcept nogil:
    """Ends the connection. The event loop sees its end when it reads again."""
    lane.has_ended = True
    shutdown(lane.link, SHUT_RDWR)


cdef void decrypt(_Lane *lane, const char *data, Py_ssize_t size) noexcept with gil:
    """Adds the content of bytes from the socket to `unread`."""
    cipher = <object>lane.cipher
    try:
        add_bytes(&lane.unread, cipher.decrypt(data[:size]))
        if cipher.end_reason is not None:
            lane.has_ended = True  # the event loop closes the link, and names the reason
    except BaseException:
        cut_link(lane)


cdef bint encrypt(_Lane *lane, const char *data, Py_ssize_t size) noexcept with gil:
    """Puts the bytes to send into `encrypted`. Returns False if the link has ended instead."""
    lane.encrypted.size = 0
    try:
        add_bytes(&lane.encrypted, (<object>lane.cipher).encrypt(data[:size]))
    except BaseException:
        cut_link(lane)
        return False
    return True
