# How the writer's thread uses the cipher of an encrypted link. Included by disk_c.pyx.
#
# The thread calls the cipher with the offload's lock held, and only after it has checked `must_stop`. So the cipher is
# free when `take_back` returns, and the event loop's next record follows the thread's last one.

cdef dict ENCRYPTED_OFFLOADS = {}
"""The cipher and the writer of each encrypted offload. This keeps them alive, so that the garbage collector,
which may run in the writer's thread now, never ends the writer from there."""

cdef bint interpreter_ends = False


def _stop_encrypted_offloads():
    """Waits until no writer's thread needs the GIL, and keeps them from taking it again. Runs at exit.

    A thread that asks for the GIL later never returns, and would keep its offload locked.
    """
    global interpreter_ends
    cdef Offload offload
    interpreter_ends = True
    for offload in list(ENCRYPTED_OFFLOADS):
        if offload._offload.process == getpid():
            lock_with_gil(offload._offload)
            pthread_mutex_unlock(&offload._offload.lock)


atexit.register(_stop_encrypted_offloads)


cdef inline bint must_stop(_Offload *offload) noexcept nogil:
    """Returns whether the thread may no longer use the link or its cipher. Call it with the lock held."""
    return offload.is_back or (offload.cipher != NULL and interpreter_ends)


cdef void cut_link(_Offload *offload) noexcept nogil:
    """Ends the connection. The event loop sees its end when it reads again."""
    offload.has_ended = True
    shutdown(offload.link, SHUT_RDWR)


cdef void decrypt(_Offload *offload, const char *data, Py_ssize_t size) noexcept with gil:
    """Adds the content of bytes from the socket to `unread`."""
    cipher = <object>offload.cipher
    try:
        add_bytes(&offload.unread, cipher.decrypt(data[:size]))
        if cipher.end_reason is not None:
            offload.has_ended = True  # the event loop closes the link, and names the reason
    except BaseException:
        cut_link(offload)


cdef bint encrypt(_Offload *offload, const char *data, Py_ssize_t size) noexcept with gil:
    """Puts the bytes to send into `encrypted`. Returns False if the link has ended instead."""
    offload.encrypted.size = 0
    try:
        add_bytes(&offload.encrypted, (<object>offload.cipher).encrypt(data[:size]))
    except BaseException:
        cut_link(offload)
        return False
    return True
