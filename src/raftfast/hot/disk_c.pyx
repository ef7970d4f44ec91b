# cython: language_level=3, binding=True, boundscheck=False, wraparound=False, cdivision=True, auto_pickle=False
# cython: embedsignature=True, embedsignature.format=clinic, annotation_typing=False
"""`Writer`, the thread that writes to the disk. The compiled twin of `disk_py`.

It does not know what the bytes mean, or what an error means for the caller. Both twins have the same surface,
docstrings and errors, which tests/hot/test_disk.py checks.
"""

# The thread is a Python thread, so joining, forking and the end of the process work as usual. It releases the GIL as
# its first step, and takes it again only to use the cipher of an encrypted link. No thread that holds the GIL waits for
# the disk.
#
# Ownership: a `_Job` belongs to the event loop until `sem_post`, then to the thread until it has written to `done_fd`,
# and then to the event loop again. Both calls are memory barriers. `offload` is guarded by its own lock.

cimport cython
from cpython.bytes cimport PyBytes_AS_STRING, PyBytes_GET_SIZE
from libc.errno cimport EAGAIN, EINTR, errno
from libc.limits cimport INT_MAX
from libc.stdint cimport UINT64_MAX, uint64_t

import atexit
import os
from threading import Thread

from raftfast.errors import InvariantViolation

__all__ = ["Offload", "Writer"]

cdef extern from "Python.h":
    # Returns -1 if the value does not fit. No argument here may be negative, so this is refused like any other.
    long long PyLong_AsLongLongAndOverflow(object value, int *overflow) except? -1

cdef extern from "semaphore.h" nogil:
    ctypedef struct sem_t:
        pass
    int sem_init(sem_t *semaphore, int is_shared, unsigned int value)
    int sem_wait(sem_t *semaphore)
    int sem_post(sem_t *semaphore)

cdef extern from "unistd.h" nogil:
    ctypedef int pid_t
    pid_t getpid()
    Py_ssize_t read(int fd, void *to, size_t size)
    Py_ssize_t write(int fd, const void *data, size_t size)
    int close(int fd)

cdef extern from "poll.h" nogil:
    struct pollfd:
        int fd
        short events
        short revents
    int POLLIN
    int poll(pollfd *watched, unsigned long count, int milliseconds)

cdef extern from "sys/socket.h" nogil:
    int MSG_DONTWAIT
    int MSG_NOSIGNAL
    int SHUT_RDWR
    Py_ssize_t recv(int fd, void *to, size_t size, int flags)
    Py_ssize_t send(int fd, const void *data, size_t size, int flags)
    int shutdown(int fd, int how)

cdef extern from "time.h" nogil:
    ctypedef long time_t
    struct timespec:
        time_t tv_sec
        long tv_nsec
    int CLOCK_MONOTONIC
    int clock_gettime(int clock, timespec *to)

cdef enum:
    READ_BYTES = 1 << 18
    MAX_STORED_BYTES = 4 << 20  # the limit for stored commands that wait for the event loop

include "include/log_line.pxi"
include "include/disk_write.pxi"
include "include/disk_offload.pxi"
include "include/disk_offload_cipher.pxi"

cdef double WAKE_DELAY = 0.005
"""Seconds after which the event loop hears of messages. It applies several commands together, which takes less time."""


@cython.final
cdef class _Job:
    """The data that a `Writer` shares with its thread. The thread keeps the job and its bytes alive."""

    cdef sem_t given  # posted once for each job, and once more to end the thread: `offload` and `data` are NULL then
    cdef int done_fd
    cdef _Offload *offload
    cdef Target target
    cdef const char *data
    cdef Py_ssize_t size
    cdef Py_ssize_t result
    cdef bytes held  # owns the memory at `data`

    def run(self):
        """Runs in the thread. It closes `done_fd` itself, because only the thread knows when it is no longer needed."""
        cdef uint64_t one = 1
        cdef _Offload *offload
        cdef Py_ssize_t begun = 0
        with nogil:
            while True:
                while sem_wait(&self.given):
                    pass  # interrupted by a signal
                offload = self.offload
                if offload != NULL:
                    self.offload = NULL
                    begun = serve(offload)
                    release_offload(offload)
                    continue
                if self.data == NULL:
                    break
                self.result = begun if begun else store(&self.target, self.data, self.size)
                begun = 0
                self.data = NULL
                write(self.done_fd, &one, sizeof(one))
            close(self.done_fd)


cdef double seconds() noexcept nogil:
    cdef timespec now
    clock_gettime(CLOCK_MONOTONIC, &now)
    return now.tv_sec + now.tv_nsec * 1e-9


cdef Py_ssize_t serve(_Offload *offload) noexcept nogil:
    """Reads, stores and acknowledges the leader's commands until the event loop takes the link back.

    Returns the result of a write that the event loop has not heard of, or 0.
    """
    cdef pollfd watched[2]
    cdef uint64_t one = 1
    cdef double now
    cdef int wait
    pthread_mutex_lock(&offload.lock)
    while not offload.is_back:
        now = seconds()
        # If the event loop stands still, the leader must notice.
        if offload.stored.size > MAX_STORED_BYTES or (offload.is_told and now > offload.due_at + offload.patience):
            offload.has_ended = True
        if not offload.is_told and (offload.has_ended or (offload.has_news and now >= offload.due_at)):
            offload.is_told = True
            offload.due_at = now
            write(offload.done_fd, &one, sizeof(one))
        wait = <int>((offload.due_at - now) * 1000) + 1 if offload.has_news and not offload.is_told else -1
        watched[0] = pollfd(-1 if offload.has_ended else offload.link, POLLIN, 0)
        watched[1] = pollfd(offload.control, POLLIN, 0)
        pthread_mutex_unlock(&offload.lock)
        poll(watched, 2, wait)
        pthread_mutex_lock(&offload.lock)
        if must_stop(offload):
            offload.has_ended = True
        elif watched[0].revents:
            serve_link(offload)
    pthread_mutex_unlock(&offload.lock)
    return offload.result if offload.is_writing else 0


cdef void serve_link(_Offload *offload) noexcept nogil:
    """Takes what has come on the link, stores it, and acknowledges it unless the event loop has taken the link back."""
    cdef char *to = reserve_bytes(&offload.unread, READ_BYTES)
    cdef double began
    cdef Py_ssize_t count = -1 if to == NULL else recv(offload.link, to, READ_BYTES, MSG_DONTWAIT)
    if count <= 0:
        offload.has_ended = to == NULL or count == 0 or errno != EAGAIN
        return
    if offload.cipher == NULL:
        offload.unread.size += count
    else:
        decrypt(offload, to, count)
    if read_frames(offload) == 0:
        return
    if offload.text.size:
        offload.is_writing = True
        pthread_mutex_unlock(&offload.lock)
        began = seconds()
        count = store(&offload.target, offload.text.at, offload.text.size)
        pthread_mutex_lock(&offload.lock)
        offload.result = count
        if must_stop(offload) or count != <Py_ssize_t>offload.text.size + seal_bytes(&offload.target):
            offload.has_ended = True
            return
        offload.is_writing = False
        offload.target.offset += count
        if offload.writes < MAX_TIMES:
            offload.times[offload.writes] = seconds() - began
            offload.writes += 1
    if not offload.has_news:
        offload.due_at = seconds() + WAKE_DELAY
    if not keep_stored(offload):
        offload.has_ended = True
        return
    acknowledge(offload)


cdef void acknowledge(_Offload *offload) noexcept nogil:
    """Sends the acknowledgement of everything that is stored. The caller has checked `must_stop` under the lock."""
    cdef char frame[MAX_ACK_BYTES]
    cdef const char *data = frame
    cdef Py_ssize_t count, length = put_ack(offload, frame)
    if offload.cipher != NULL:
        if not encrypt(offload, frame, length):
            return
        data = offload.encrypted.at
        length = offload.encrypted.size
    count = send(offload.link, data, length, MSG_DONTWAIT | MSG_NOSIGNAL)
    if count != length:
        offload.has_ended = True
        # The rest of a frame can't be sent in order. TLS counts its records, so it can't even skip a whole one.
        if count > 0 or offload.cipher != NULL:
            cut_link(offload)


@cython.final
cdef class Writer:
    """Writer()\n--\n\n\
A thread that writes and syncs, one job at a time, so that the event loop never waits for the disk.

    Pass the writer itself to the event loop (`loop.add_reader(writer, ...)`). It becomes readable when `take_result`
    has a result. `close` ends the thread. Without `close`, the thread ends when the last reference to the writer is
    gone, or with the process.

    A forked child process does not have the thread. There, `close` is harmless and all other calls are refused.

    Raises: InvariantViolation for a call in the wrong order.
    """

    cdef _Job _job
    cdef Offload _offload  # the offload that the thread serves until `take_back`
    cdef object _thread
    cdef int _done_fd
    cdef pid_t _process
    cdef bint _is_busy

    def __cinit__(self):
        self._done_fd = -1
        cdef _Job job = _Job()
        sem_init(&job.given, 0, 0)
        job.done_fd = os.eventfd(0, os.EFD_CLOEXEC | os.EFD_NONBLOCK)
        self._process = getpid()
        self._thread = Thread(target=job.run, name="raftfast-writer", daemon=True)
        try:
            self._thread.start()
        except BaseException:
            close(job.done_fd)
            raise
        self._job = job
        self._done_fd = job.done_fd

    def __del__(self):
        if self._job is not None:
            self._end()

    def __reduce__(self) -> NoReturn:
        raise TypeError("a Writer can't be pickled or copied")

    def fileno(self) -> int:
        """Returns the descriptor that is readable when `take_result` has a result, or -1 after `close`."""
        return self._done_fd

    def descriptors(self) -> list[int]:
        """Returns the open descriptors. A forked process must not keep them."""
        if self._offload is None:
            return [self._done_fd]
        return [self._done_fd, self._offload._offload.control, self._offload._offload.link]

    def write(self, fd: int, offset: int, data: bytes, salt: int = 0) -> None:
        """Writes `data` at `offset` of an open file with one system call and syncs it (fdatasync), in the thread.

        `salt` is that of a filled file, or 0. In a filled file, a seal and perhaps filler follow the data.

        Keep `fd` open until `take_result` has returned the result, or until `close` has returned.

        Raises TypeError or OverflowError if an argument is not a descriptor, an offset, bytes or 64 bits.
        """
        cdef int overflow
        if type(fd) is not int or type(offset) is not int or type(data) is not bytes or type(salt) is not int:
            raise TypeError("write needs an int, an int, bytes and an int")
        cdef long long file = PyLong_AsLongLongAndOverflow(fd, &overflow)
        cdef long long start = PyLong_AsLongLongAndOverflow(offset, &overflow)
        if not (0 <= file <= INT_MAX and 0 <= start and 0 <= salt <= UINT64_MAX):
            raise OverflowError("fd must be from 0 to 2**31 - 1, offset from 0 to 2**63 - 1, salt from 0 to 2**64 - 1")
        self._check_idle()
        self._is_busy = True
        cdef _Job job = self._job
        job.target.fd = <int>file
        job.target.offset = start
        job.target.salt = salt
        job.held = data
        job.data = PyBytes_AS_STRING(data)
        job.size = PyBytes_GET_SIZE(data)
        sem_post(&job.given)

    def take_result(self) -> int | None:
        """Returns the result of the last `write`: the number of bytes written, or a negative errno. Never waits.

        If the number is the length of `data` and its seal, all of it is durable. If it is smaller, the disk is full or
        a limit was reached, and nothing was synced. Returns None if no write has finished since the last call.
        """
        cdef uint64_t count
        self._check()
        if not self._is_busy:
            return None
        if read(self._done_fd, &count, sizeof(count)) < 0:
            return None
        self._is_busy = False
        self._job.held = None
        return self._job.result

    def begin_offload(
        self, offload: Offload, link: int, fd: int, offset: int, salt: int, patience: float, cipher: Any = None
    ) -> bool:
        """Has the thread read the non-blocking socket `link`, and store at `offset` of `fd` what `offload` accepts.

        The writer becomes readable when `offload.take_message` has something, a few milliseconds late. If nobody takes
        it within `patience` seconds, the thread stops reading. Call `take_back` before `write`. If `offload.end` then
        returns a message, the next `write` must be for its log lines: the thread has begun it.

        `cipher` is the `net.Cipher` of an encrypted link. Only the thread may use it until `take_back`. For that the
        thread takes the GIL. `offload.end` returns decrypted bytes.

        Returns whether the thread does it. The pure twin never does, because it would gain nothing. The compiled one
        refuses an encrypted link once the interpreter has begun to end.
        """
        self._check_idle()
        cdef _Offload *shared = (<Offload?>offload)._offload
        if cipher is not None and interpreter_ends:
            return False
        shared.control = os.eventfd(0, os.EFD_CLOEXEC | os.EFD_NONBLOCK)
        shared.link = os.dup(link)  # so that its number stays valid when the link is closed
        shared.done_fd = self._done_fd
        shared.target.fd = fd
        shared.target.offset = offset
        shared.target.salt = salt
        shared.patience = patience
        shared.owners = 2
        if cipher is not None:
            shared.cipher = <void *>cipher
            ENCRYPTED_OFFLOADS[offload] = (cipher, self)
        self._offload = offload
        self._job.offload = shared
        sem_post(&self._job.given)
        return True

    def take_back(self) -> None:
        """Ends `begin_offload`. Does not wait for the disk. Nothing is read from the link or sent on it afterwards."""
        cdef uint64_t count = 1
        self._check()
        if self._offload is None:
            raise InvariantViolation("the thread has no link")
        cdef _Offload *offload = self._offload._offload
        lock_with_gil(offload)
        offload.is_back = True
        close(offload.link)
        write(offload.control, &count, sizeof(count))
        clear_wakeup(offload)
        pthread_mutex_unlock(&offload.lock)
        ENCRYPTED_OFFLOADS.pop(self._offload, None)
        self._offload = None

    def close(self) -> None:
        """Finishes the last write, ends the thread and waits for its end. Can be called more than once.

        Remove the writer from the event loop first.
        """
        self._end()
        self._thread.join()

    cdef void _end(self):
        """Has the thread end after the write at hand."""
        if self._offload is not None and self._process == getpid():
            self.take_back()
        self._done_fd = -1
        sem_post(&self._job.given)

    cdef int _check(self) except -1:
        if self._done_fd < 0:
            raise InvariantViolation("the writer is closed")
        if self._process != getpid():
            raise InvariantViolation("the writer belongs to another process")
        return 0

    cdef int _check_idle(self) except -1:
        self._check()
        if self._offload is not None:
            raise InvariantViolation("the thread has a link")
        if self._is_busy:
            raise InvariantViolation("the previous write is not finished")
        return 0
