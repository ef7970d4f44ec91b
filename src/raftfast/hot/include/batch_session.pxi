# The session table, as far as each command needs it. Included by batch_c.pyx.


@cython.final
cdef class SessionRecord:
    """The session of one client.

    Bit *i* of `applied` stands for the sequence `greatest - i`. `results` are in the order of the log. If `shared` is
    true, a copy of the table uses the same `results`, which must be copied before they change.
    """

    cdef public uint64_t last_index
    cdef public uint64_t greatest
    cdef public object applied
    cdef public dict results
    cdef public Py_ssize_t result_bytes
    cdef public bint shared

    def __init__(self, uint64_t last_index):
        self.last_index = last_index
        self.greatest = 0
        self.applied = 1
        self.results = {}
        self.result_bytes = 0
        self.shared = False

    cdef bint is_followed_by(self, uint64_t sequence) noexcept:
        return sequence > self.greatest and sequence - self.greatest == 1


cdef class SessionTable:
    """The open sessions, and what each entry with commands does to them. `metadata.sessions` adds everything else."""

    cdef readonly object _sessions
    cdef readonly uint64_t _window
    cdef readonly object _mask
    cdef readonly Py_ssize_t _max_result_bytes
    cdef public uint64_t revision

    def __init__(self, uint64_t window, Py_ssize_t result_bytes):
        self._window = window
        self._mask = (1 << <object>window) - 1
        self._max_result_bytes = result_bytes
        self._sessions = OrderedDict()
        self.revision = 0

    def apply(self, apply, client_id, uint64_t sequence, uint64_t index, commands):
        """Applies the commands of an entry exactly once, as `run` does, and records their answers.

        Returns the answers as a list, or what is known of an entry that must not be applied.
        """
        cdef list results
        first = self.begin(client_id, sequence, index, len(commands))
        if not isinstance(first, int):
            return first
        results = answers_of(apply, first, commands)
        if client_id is not None:
            self.record(client_id, sequence, index, pack_results(results))
        return results

    def begin(self, client_id, uint64_t sequence, uint64_t index, uint64_t count):
        """Returns the number of the entry's first command if it must be applied now, or else what is known of the
        entry.

        The numbers grow from one command to the next. As long as every entry has one command, they are the entries'
        indexes. They depend only on what is applied, so they are equal on every member (PROTOCOL 6.3).
        """
        cdef SessionRecord session
        cdef uint64_t first
        if client_id is not None:
            session = self._sessions.get(client_id)
            if session is None or not session.is_followed_by(sequence):
                known = self.skip_reason(client_id, sequence)
                if known is not None:
                    return known
        first = max(self.revision, index - 1 if index else 0) + 1
        self.revision = first + count - 1
        return first

    def record(self, client_id, uint64_t sequence, uint64_t index, bytes result):
        """Records that a fresh entry was applied at `index` and that its commands returned `result`, packed.

        A result that is larger than `result_bytes` is not stored. Otherwise the session's oldest results make room for
        it. Raises ValueError if the entry is not fresh. The cost is constant on average if the sequences have no gaps.
        """
        cdef SessionRecord session = self._sessions.get(client_id)
        cdef Py_ssize_t size = 0 if result is None else PyBytes_GET_SIZE(result)
        if session is None or sequence < 1:
            raise ValueError(f"entry {client_id}:{sequence} is not fresh")
        if session.shared:
            session.results = session.results.copy()
            session.shared = False
        if session.is_followed_by(sequence):
            session.applied = (session.applied << 1 | 1) & self._mask
            session.greatest = sequence
            if sequence > self._window:
                gone = session.results.pop(sequence - self._window, None)
                session.result_bytes -= PyBytes_GET_SIZE(gone) if gone is not None else 0
        else:
            self.mark(session, client_id, sequence)
        session.last_index = index
        self._sessions.move_to_end(client_id)
        if size <= self._max_result_bytes:
            session.results[sequence] = result
            session.result_bytes += size
            if session.result_bytes > self._max_result_bytes:
                self.evict_results(session)

    def skip_reason(self, client_id, sequence):
        """Returns what is known of an entry that must not be applied; None if it must be."""
        raise NotImplementedError

    def mark(self, session, client_id, sequence):
        """Marks a sequence as applied that does not follow the greatest one."""
        raise NotImplementedError

    def evict_results(self, session):
        """Drops the oldest results until the others fit."""
        raise NotImplementedError
