# The part of a follower that needs no interpreter: it takes the leader's next commands from the bytes of a link, makes
# log lines of them, and acknowledges them. Included by disk_c.pyx.
#
# The event loop and the writer's thread share an `_Offload`, and `lock` guards it. The thread does not hold the lock
# while it writes to the disk. Then `text` does not change, and the event loop may read it.

from libc.stdint cimport int64_t, uint8_t, uint32_t
from libc.stdio cimport snprintf
from libc.stdlib cimport calloc, free, realloc
from libc.string cimport memchr, memcmp, memcpy, memmove

from raftfast.messages import AppendEntries

cdef extern from "pthread.h" nogil:
    ctypedef struct pthread_mutex_t:
        pass
    int pthread_mutex_init(pthread_mutex_t *lock, void *attributes)
    int pthread_mutex_lock(pthread_mutex_t *lock)
    int pthread_mutex_trylock(pthread_mutex_t *lock)
    int pthread_mutex_unlock(pthread_mutex_t *lock)
    int pthread_mutex_destroy(pthread_mutex_t *lock)

cdef enum:
    MAX_TIMES = 64
    HEADER_BYTES = 8
    ID_BYTES = 40
    MAX_DIGITS = 20
    MAX_ACK_BYTES = 128
    MAX_FRAME_BYTES = 4 << 20  # the event loop takes longer ones


cdef struct Text:
    char *at
    size_t size
    size_t capacity


cdef char *reserve_bytes(Text *text, size_t size) noexcept nogil:
    """Returns where `size` more bytes can be written, or NULL if there is no memory."""
    cdef size_t capacity = 2 * (text.size + size) + 256
    cdef char *grown
    if text.at == NULL or text.capacity - text.size < size:
        grown = <char *>realloc(text.at, capacity)
        if grown == NULL:
            return NULL
        text.at = grown
        text.capacity = capacity
    return text.at + text.size


cdef int add_bytes(Text *text, bytes data) except -1:
    cdef char *to = reserve_bytes(text, len(data))
    if to == NULL:
        raise MemoryError()
    memcpy(to, PyBytes_AS_STRING(data), len(data))
    text.size += len(data)
    return 0


cdef struct _Offload:
    pthread_mutex_t lock
    int owners            # the last one frees the memory
    int process           # a forked child must not touch the lock, which may be locked for ever there
    char head[96]         # how the payload of the leader's next message begins
    size_t head_size
    char commands[2][32]  # how its lines begin
    size_t command_sizes[2]
    uint64_t term
    uint64_t last_index   # the end of the log, with what is being written
    uint64_t last_term
    uint64_t commit_index
    uint64_t round
    int64_t repl_offset
    uint64_t stored_index  # the end of what is durable and acknowledged
    uint64_t taken_index   # the end of what `take_message` has returned
    uint64_t taken_term
    bint has_news          # whether `take_message` has something
    uint64_t bytes_in      # since the last `counts`, as the next three
    uint64_t messages_in
    uint64_t bytes_out
    uint64_t messages_out
    bint has_ended         # something else has come, which the event loop must take
    Text unread
    Text text              # the log lines that are being written
    Text stored            # the log lines after `taken_index` that are durable, with their seals
    # `Writer.begin_offload` sets the following fields, which the thread needs.
    int link
    void *cipher           # the object that encrypts the link, or NULL
    Text encrypted         # the acknowledgement that is being sent
    int control            # readable when `is_back` was set
    int done_fd            # readable when the event loop must call `take_message`
    Target target          # the end of the log
    double patience
    double due_at          # when the event loop must be woken
    bint is_told           # whether it was woken
    bint is_back           # whether the event loop does everything again
    double times[MAX_TIMES]  # how long the writes took since the last `counts`
    int writes
    bint is_writing
    Py_ssize_t result      # of the last write, if `is_writing` stayed true


cdef void release_offload(_Offload *offload) noexcept nogil:
    """Ends the share of one owner."""
    cdef int owners
    if offload.process != getpid():
        return
    pthread_mutex_lock(&offload.lock)
    offload.owners -= 1
    owners = offload.owners
    pthread_mutex_unlock(&offload.lock)
    if owners == 0:
        pthread_mutex_destroy(&offload.lock)
        close(offload.control)
        free(offload.unread.at)
        free(offload.text.at)
        free(offload.stored.at)
        free(offload.encrypted.at)
        free(offload)


cdef void lock_with_gil(_Offload *offload) noexcept:
    """Takes the lock for a caller that has the GIL. With a cipher, the lock's holder may be waiting for the GIL."""
    if offload.cipher == NULL:
        pthread_mutex_lock(&offload.lock)
    elif pthread_mutex_trylock(&offload.lock):
        with nogil:
            pthread_mutex_lock(&offload.lock)


cdef void clear_wakeup(_Offload *offload) noexcept nogil:
    """Takes back that the event loop was woken."""
    cdef uint64_t count
    if offload.is_told:
        read(offload.done_fd, &count, sizeof(count))
        offload.is_told = False


cdef bint take_digits(const char **at, const char *end, uint64_t *number) noexcept nogil:
    """Takes a decimal number of at most 19 digits without leading zeros."""
    cdef const char *first = at[0]
    cdef const char *each = first
    number[0] = 0
    while each < end and c"0" <= each[0] <= c"9" and each - first < 19:
        number[0] = number[0] * 10 + <uint64_t>(each[0] - c"0")
        each += 1
    at[0] = each
    return each > first and (first[0] != c"0" or each - first == 1)


cdef bint take_column(const char **at, const char *end, uint64_t *number) noexcept nogil:
    """Takes a number and the blank after it."""
    if not take_digits(at, end, number) or at[0] == end or at[0][0] != c" ":
        return False
    at[0] += 1
    return True


cdef bint is_command(_Offload *offload, const char *at, const char *end) noexcept nogil:
    """Returns whether an entry's line is a command of the leader's term."""
    cdef int kind
    for kind in range(2):
        if <size_t>(end - at) > offload.command_sizes[kind]:
            if memcmp(at, offload.commands[kind], offload.command_sizes[kind]) == 0:
                return True
    return False


cdef bint take_payload(_Offload *offload, const char *at, const char *end) noexcept nogil:
    """Takes one message. Returns False if it is not the leader's next one; only `text` may have changed then."""
    cdef uint64_t previous, previous_term, commit_index, count, round, place
    cdef uint64_t index = offload.last_index
    cdef const char *line_end
    cdef char *to
    if <size_t>(end - at) < offload.head_size or memcmp(at, offload.head, offload.head_size) != 0:
        return False
    at += offload.head_size
    if not (
        take_column(&at, end, &previous)
        and take_column(&at, end, &previous_term)
        and take_column(&at, end, &commit_index)
        and take_column(&at, end, &count)
        and take_digits(&at, end, &round)
    ):
        return False
    if previous != index or previous_term != offload.last_term or (at != end and at[0] != c"\n"):
        return False
    for place in range(count):
        if at == end:
            return False
        at += 1
        line_end = <const char *>memchr(at, c"\n", end - at)
        if line_end == NULL:
            line_end = end
        to = reserve_bytes(&offload.text, LOG_LINE_BYTES + MAX_DIGITS + (line_end - at))
        if to == NULL or not is_command(offload, at, line_end):
            return False
        index += 1
        offload.text.size += put_log_line(to, index, at, line_end - at)
        at = line_end
    if at != end:
        return False
    if count:
        offload.last_index = index
        offload.last_term = offload.term
    offload.commit_index = max(offload.commit_index, commit_index)
    offload.round = max(offload.round, round)
    return True


cdef int read_frames(_Offload *offload) noexcept nogil:
    """Takes the whole frames from `unread`, up to the first one that the event loop must take. Returns how many."""
    cdef const uint8_t *head
    cdef char *at = offload.unread.at
    cdef size_t left = offload.unread.size, length, before
    cdef int count = 0
    while left >= HEADER_BYTES and not offload.has_ended:
        head = <const uint8_t *>at
        length = <size_t>head[4] << 24 | <size_t>head[5] << 16 | <size_t>head[6] << 8 | head[7]
        if memcmp(at, b"RAFT", 4) != 0 or not HEADER_BYTES <= length <= MAX_FRAME_BYTES:
            offload.has_ended = True
        elif left < length:
            break
        else:
            before = offload.text.size
            if take_payload(offload, at + HEADER_BYTES, at + length):
                at += length
                left -= length
                offload.bytes_in += length
                count += 1
            else:
                offload.text.size = before
                offload.has_ended = True
    if left:
        memmove(offload.unread.at, at, left)
    offload.unread.size = left
    offload.messages_in += count
    return count


cdef bint keep_stored(_Offload *offload) noexcept nogil:
    """Records that `text` is durable. Returns False if there is no memory."""
    cdef size_t sealed = seal_bytes(&offload.target)
    cdef char *to = reserve_bytes(&offload.stored, offload.text.size + sealed)
    if offload.text.size:
        if to == NULL:
            return False
        memcpy(to, offload.text.at, offload.text.size)
        memcpy(to + offload.text.size, offload.target.seal, sealed)
        offload.stored.size += offload.text.size + sealed
        offload.text.size = 0
    offload.stored_index = offload.last_index
    offload.has_news = True
    return True


cdef size_t put_ack(_Offload *offload, char *to) noexcept nogil:
    """Writes the frame of the acknowledgement of everything that is stored. Returns its size."""
    cdef int length = HEADER_BYTES + snprintf(
        to + HEADER_BYTES, MAX_ACK_BYTES - HEADER_BYTES, "AE_ACK %llu 1 %llu %lld %llu",
        <unsigned long long>offload.term, <unsigned long long>offload.stored_index, <long long>offload.repl_offset,
        <unsigned long long>offload.round,
    )
    memcpy(to, b"RAFT\0\0\0", 7)
    to[7] = <char>length
    offload.bytes_out += length
    offload.messages_out += 1
    return length


@cython.final
cdef class Offload:
    """Offload(leader_id, term, last_index, last_term, repl_offset)\n--\n\n\
A follower's intake for the next commands of its leader, from the bytes of the leader's link.

    Everything else that comes on the link ends the offload, and is left for the event loop: `has_ended` is true then.
    """

    cdef _Offload *_offload
    cdef str _leader_id
    cdef readonly bytes taken_text
    """The log lines that were written for the last result of `take_message`, with the thread's seals."""

    def __cinit__(self, str leader_id not None, uint64_t term, uint64_t last_index, uint64_t last_term, int64_t repl_offset):
        cdef bytes head = b"AE %b %d " % (leader_id.encode("ascii"), term)
        cdef _Offload *offload = <_Offload *>calloc(1, sizeof(_Offload))
        if offload == NULL:
            raise MemoryError()
        self._offload = offload
        self._leader_id = leader_id
        self.taken_text = b""
        pthread_mutex_init(&offload.lock, NULL)
        offload.owners = 1
        offload.process = getpid()
        offload.control = -1
        if len(leader_id) != ID_BYTES:
            raise ValueError("leader_id must have 40 characters")
        offload.head_size = len(head)
        memcpy(offload.head, PyBytes_AS_STRING(head), offload.head_size)
        for kind, name in enumerate((b"APP", b"BATCH")):
            head = b"%d %b " % (term, name)
            offload.command_sizes[kind] = len(head)
            memcpy(offload.commands[kind], PyBytes_AS_STRING(head), len(head))
        offload.term = term
        offload.last_index = offload.stored_index = offload.taken_index = last_index
        offload.last_term = offload.taken_term = last_term
        offload.repl_offset = repl_offset

    def __dealloc__(self):
        if self._offload != NULL:
            release_offload(self._offload)

    def __reduce__(self) -> NoReturn:
        raise TypeError("an Offload can't be pickled or copied")

    @property
    def has_ended(self) -> bool:
        """Whether the event loop must take the link back: something else has come, or the disk has failed."""
        return self._offload.has_ended

    @has_ended.setter
    def has_ended(self, value: bool) -> None:
        self._offload.has_ended = value

    def feed(self, data: bytes) -> bytes | None:
        """Takes bytes from the link. Returns the text to store before the next call: log lines, or b"".

        Returns None if no complete message was taken. Otherwise call `stored` when the text is durable.
        """
        cdef _Offload *offload = self._offload
        add_bytes(&offload.unread, data)
        return offload.text.at[:offload.text.size] if read_frames(offload) else None

    def stored(self) -> bytes:
        """Records that the text is durable. Returns the frame that acknowledges it to the leader."""
        cdef char ack[MAX_ACK_BYTES]
        if not keep_stored(self._offload):
            raise MemoryError()
        return ack[:put_ack(self._offload, ack)]

    def take_message(self) -> AppendEntries | None:
        """Returns one message with everything that is stored since the last call, or None if no message has come."""
        cdef _Offload *offload = self._offload
        lock_with_gil(offload)
        try:
            if not offload.has_news:
                return None
            self.taken_text = offload.stored.at[:offload.stored.size]
            message = self._message(&offload.stored, offload.stored_index)
            offload.has_news = False
            offload.stored.size = 0
            clear_wakeup(offload)
            return message
        finally:
            pthread_mutex_unlock(&offload.lock)

    def counts(self) -> tuple[int, int, int, int, list[float]]:
        """Returns what was done since the last call: messages and bytes taken, messages and bytes sent, and how many
        seconds each write took.
        """
        cdef _Offload *offload = self._offload
        cdef int place
        lock_with_gil(offload)
        times = [offload.times[place] for place in range(offload.writes)]
        counts = offload.messages_in, offload.bytes_in, offload.messages_out, offload.bytes_out, times
        offload.messages_in = offload.bytes_in = offload.messages_out = offload.bytes_out = 0
        offload.writes = 0
        pthread_mutex_unlock(&offload.lock)
        return counts

    def end(self) -> tuple[AppendEntries | None, bytes]:
        """Returns what is being written, as one message or None, and the bytes that were not taken.

        Call `take_message` first.
        """
        cdef _Offload *offload = self._offload
        message = self._message(&offload.text, offload.last_index) if offload.text.size else None
        return message, offload.unread.at[:offload.unread.size]

    cdef object _message(self, Text *text, uint64_t last_index):
        cdef _Offload *offload = self._offload
        cdef uint64_t index = offload.taken_index, term = offload.taken_term
        cdef const char *at = text.at
        cdef const char *end
        cdef list lines = []
        while offload.taken_index < last_index:
            offload.taken_index += 1
            if at[0] != c"l":
                at += SEAL_BYTES
            at += LOG_LINE_BYTES - 1 + put_decimal(NULL, offload.taken_index)
            end = <const char *>memchr(at, c"\n", text.at + text.size - at)
            lines.append(at[:end - at])
            at = end + 1
            offload.taken_term = offload.term
        terms = (offload.term,) * len(lines)
        return AppendEntries(
            self._leader_id, offload.term, index, term, offload.commit_index, terms, tuple(lines), offload.round
        )
