# The proposals of a node and the sessions that number them. Included by batch_c.pyx.


@cython.final
cdef class ClientSession:
    """A session of this process: its client id and the sequence numbers that are outstanding (PROTOCOL 6.3).

    The span from the oldest outstanding number to the next one never exceeds the window, so none of our entries can
    fall below it.
    """

    cdef readonly str client_id
    cdef readonly uint64_t next_sequence
    cdef readonly set outstanding
    cdef uint64_t _oldest  # a lower bound of the outstanding numbers
    cdef bytes _name

    def __init__(self, str client_id not None):
        self.client_id = client_id
        self.next_sequence = 1
        self.outstanding = set()
        self._oldest = 1
        self._name = client_id.encode()

    def has_window(self, uint64_t window):
        """Returns whether one more entry may be outstanding. The cost is constant on average."""
        while self._oldest < self.next_sequence and self._oldest not in self.outstanding:
            self._oldest += 1
        return self.next_sequence - self._oldest < window

    def take_sequence(self):
        """Returns the next number and marks it as outstanding."""
        cdef object sequence = self.next_sequence
        self.next_sequence += 1
        self.outstanding.add(sequence)
        return sequence

    def done(self, sequence):
        """Records that the entry with this number was answered or given up."""
        self.outstanding.discard(sequence)

    def key(self, sequence):
        """Returns the key of this client's entry with that number."""
        return b"%b:%d" % (self._name, sequence)

    def propose(self, Batch batch not None, now, deadline):
        """Returns the proposal of a batch, under the next number. That freezes the bytes of the batch."""
        cdef Proposal proposal = Proposal.__new__(Proposal)
        proposal.sequence = self.take_sequence()
        proposal.key = self.key(proposal.sequence)
        proposal.entry = batch.entry(proposal.key)
        proposal.token = batch
        proposal.deadline = deadline
        proposal.nbytes = batch.nbytes
        proposal.count = batch.count
        proposal.client = self
        proposal.taken_at = now
        proposal.is_open = True
        return proposal


@cython.final
@cython.freelist(64)
cdef class Proposal:
    """One entry of this node. It is frozen: a repeated send carries the same bytes."""

    cdef readonly bytes key
    cdef readonly bytes entry
    cdef readonly object token
    cdef readonly double deadline
    cdef readonly Py_ssize_t nbytes
    cdef readonly Py_ssize_t count
    cdef public ClientSession client
    cdef readonly uint64_t sequence
    cdef readonly double taken_at
    cdef public uint64_t sent_term
    cdef public uint64_t sent_count
    cdef readonly bint is_open

    def __init__(self, bytes key not None, bytes entry not None, token, double deadline):
        self.key = key
        self.entry = entry
        self.token = token
        self.deadline = deadline
        self.nbytes = PyBytes_GET_SIZE(entry)
        self.count = 1
        self.is_open = True


cdef enum:
    MAX_BOUNDS = 32

cdef double[MAX_BOUNDS] _bounds
cdef int _bound_count = len(BOUNDS)
for _at, _bound in enumerate(BOUNDS):
    _bounds[_at] = _bound


@cython.final
cdef class Histogram:
    """The number of times in each bucket, and the sum of all times. It tells `metrics` how long something took."""

    cdef uint64_t[MAX_BOUNDS + 1] _counts
    cdef readonly double seconds

    @property
    def counts(self):
        return [self._counts[at] for at in range(_bound_count + 1)]

    def add(self, double seconds):
        """Counts one time."""
        cdef int at = 0
        while at < _bound_count and _bounds[at] < seconds:
            at += 1
        self._counts[at] += 1
        self.seconds += seconds


@cython.final
cdef class PendingProposals:
    """The proposals whose outcome is open, in the order in which they were made. Several may have the same key."""

    cdef public list clients
    cdef readonly Histogram times
    cdef Intake _intake
    cdef object _answer
    cdef uint64_t _window
    cdef object _timeout
    cdef dict _open
    cdef dict _by_key

    def __init__(self, Intake intake not None, answer, uint64_t window, timeout):
        """`answer` gets (token, result, None) for each proposal that succeeds.

        `window` limits the span of a client's outstanding numbers. A new proposal expires after `timeout()` seconds.
        """
        self.clients = []
        self.times = Histogram()
        self._intake = intake
        self._answer = answer
        self._window = window
        self._timeout = timeout
        self._open = {}
        self._by_key = {}

    def __iter__(self):
        return iter(self._open)

    def add(self, Proposal proposal not None):
        """Adds an open proposal."""
        cdef list same = self._by_key.get(proposal.key)
        self._open[proposal] = None
        if same is None:
            self._by_key[proposal.key] = [proposal]
        else:
            same.append(proposal)

    def take_next(self, term, double now):
        """Returns the entry of all waiting commands, as sent in `term`.

        Returns None, and changes nothing, if they need several entries or another client.
        """
        cdef ClientSession client
        cdef Proposal proposal
        if len(self._intake._batches) != 1 or not self.clients:
            return None
        client = self.clients[0]
        if not client.has_window(self._window):
            return None
        proposal = client.propose(self._intake.take_batches()[0], now, now + self._timeout())
        proposal.sent_term = term
        proposal.sent_count = 1
        self.add(proposal)
        return proposal.entry

    def end(self, Proposal proposal not None):
        """Ends a proposal, because its outcome is known. Raises KeyError if it is not in the table."""
        cdef list same
        del self._open[proposal]
        same = self._by_key[proposal.key]
        same.remove(proposal)
        if not same:
            del self._by_key[proposal.key]
        proposal.is_open = False
        self._intake.count -= proposal.count
        self._intake.nbytes -= proposal.nbytes
        if proposal.client is not None:
            proposal.client.done(proposal.sequence)

    def succeed(self, bytes key not None, result, double now):
        """Ends the oldest proposal under `key` and answers its caller. Ignores keys of other nodes."""
        cdef Proposal proposal
        cdef list same = self._by_key.get(key)
        if same is None:
            return
        proposal = same[0]
        self.end(proposal)
        if proposal.taken_at:
            self.times.add(now - proposal.taken_at)
        if proposal.token is not None:
            self._answer((proposal.token, result, None))

    def with_key(self, bytes key not None):
        """Returns the proposals with this key, the oldest first."""
        return self._by_key.get(key, ())
