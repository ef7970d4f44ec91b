# cython: language_level=3, binding=True, boundscheck=False, wraparound=False, cdivision=True, auto_pickle=False
# cython: embedsignature=True, embedsignature.format=clinic, annotation_typing=False
"""Counts which entries a leader has sent to each member, and which a majority has stored. The compiled twin of `lead_py`.

`consensus` and `member.steady` build on these classes and add everything that is rare. This module uses no clock, no
file and no network.
"""

from cpython.bytes cimport PyBytes_GET_SIZE
from cpython.mem cimport PyMem_Free, PyMem_Realloc
from libc.stdint cimport int64_t, uint64_t
from libc.string cimport memcpy

from collections import deque

from raftfast.errors import InvariantViolation
from raftfast.messages import AppendEntries, AppendEntriesAck
from .lead_py import NO_ORDERS, ProgressState

__all__ = ["NO_ORDERS", "LeadershipBase", "ProgressBase", "ProgressState", "SteadyLeader", "Writes", "extend"]

include "include/fields.pxi"

cdef Layout _message = layout_of(AppendEntries)
cdef Py_ssize_t _leader_id = field_place(AppendEntries, "leader_id")
cdef Py_ssize_t _message_term = field_place(AppendEntries, "term")
cdef Py_ssize_t _prev_log_index = field_place(AppendEntries, "prev_log_index")
cdef Py_ssize_t _prev_log_term = field_place(AppendEntries, "prev_log_term")
cdef Py_ssize_t _leader_commit = field_place(AppendEntries, "leader_commit")
cdef Py_ssize_t _terms = field_place(AppendEntries, "terms")
cdef Py_ssize_t _lines = field_place(AppendEntries, "lines")
cdef Py_ssize_t _message_round = field_place(AppendEntries, "round")

cdef type _Ack = AppendEntriesAck
cdef object _NO_ORDERS = NO_ORDERS
cdef double NEVER = float("inf")
cdef object PROBE = ProgressState.PROBE
cdef object REPLICATE = ProgressState.REPLICATE
cdef object SNAPSHOT = ProgressState.SNAPSHOT


cdef struct Flight:
    uint64_t end  # the last index of a message with entries
    uint64_t nbytes


cdef class ProgressBase:
    """The progress of one member: how much of the log it has, which messages are in flight to it, and its answers.

    Invariants:
    1. `match_index < next_index`;
    2. `match_index` never falls during the life of this object;
    3. nothing is in flight above `sent_index`.
    """

    cdef public uint64_t match_index
    cdef public uint64_t next_index
    cdef public object state
    cdef public bint linked
    cdef public bint is_streamed
    cdef public bint unanswered
    cdef public bint answered_link
    cdef public bint applies_voters
    cdef public bint takes_pieces
    cdef public bint lost_log
    cdef public object echoes_rounds
    cdef public uint64_t sent_index
    cdef public uint64_t sent_commit
    cdef public uint64_t refusals
    cdef public uint64_t sent_round
    cdef public uint64_t newest_end
    cdef public uint64_t acked_round
    cdef public uint64_t told_commit
    cdef public uint64_t knew_commit
    cdef public int64_t repl_offset
    cdef public double fresh_at
    cdef public object heard_at
    cdef public double silent_since
    cdef public uint64_t inflight_bytes
    # A ring of `capacity` places, a power of two. The oldest message in flight is at `first`.
    cdef Flight *_inflight
    cdef size_t _capacity
    cdef size_t _first
    cdef size_t _count

    # The allocator guarantees that all other fields are 0, False or None before `__init__`.

    def __init__(self, uint64_t next_index, double now):
        self.next_index = next_index
        self.state = PROBE
        self.fresh_at = now
        self.silent_since = now

    def __dealloc__(self):
        PyMem_Free(self._inflight)

    cdef bint _has_window(self, uint64_t max_count, uint64_t max_bytes) noexcept:
        return self._count < max_count and self.inflight_bytes < max_bytes

    def has_window(self, uint64_t max_count, uint64_t max_bytes):
        """Returns whether another AppendEntries with entries may be in flight."""
        return self._has_window(max_count, max_bytes)

    def drop_inflight(self):
        """Forgets what is in flight."""
        self.inflight_bytes = 0
        self._count = 0

    def sent(self, uint64_t prev_index, uint64_t count, uint64_t nbytes, uint64_t commit_index):
        """Records that an AppendEntries went out, with the `count` entries after `prev_index`."""
        self._sent(prev_index, count, nbytes, commit_index)

    cdef int _sent(self, uint64_t prev_index, uint64_t count, uint64_t nbytes, uint64_t commit_index) except -1:
        cdef uint64_t end = prev_index + count
        self.unanswered = True
        self.sent_commit = max(self.sent_commit, min(commit_index, end))
        self.sent_index = max(self.sent_index, end)
        if count and self.state is REPLICATE:
            if self._count == self._capacity:
                self._grow()
            self._inflight[(self._first + self._count) & (self._capacity - 1)] = Flight(end, nbytes)
            self._count += 1
            self.next_index = end + 1
            self.inflight_bytes += nbytes
        return 0

    cdef int _grow(self) except -1:
        cdef size_t capacity = max(<size_t>8, self._capacity * 2)
        cdef Flight *grown = <Flight *>PyMem_Realloc(self._inflight, capacity * sizeof(Flight))
        if grown == NULL:
            raise MemoryError()
        # The ring was full, so what stood before `first` comes after what stood behind it.
        memcpy(grown + self._capacity, grown, self._first * sizeof(Flight))
        self._inflight = grown
        self._capacity = capacity
        return 0

    cdef void _acknowledged(self, uint64_t index) noexcept:
        self.match_index = max(self.match_index, index)
        self.next_index = max(self.next_index, self.match_index + 1)
        while self._count and self._inflight[self._first].end <= self.match_index:
            self.inflight_bytes -= self._inflight[self._first].nbytes
            self._first = (self._first + 1) & (self._capacity - 1)
            self._count -= 1
        self.refusals = 0
        if self.state is PROBE:
            self.state = REPLICATE

    def acknowledged(self, uint64_t index):
        """Records a success for `index`, which the caller has limited to what was sent."""
        self._acknowledged(index)


cdef class Writes:
    """The storage jobs in flight, and the index up to which this node's own log is durable.

    Jobs end in the order of their tickets, which are numbered from 1 on.
    """

    cdef public uint64_t index
    cdef public uint64_t issued_index
    cdef public uint64_t last_ticket
    cdef public double progressed_at
    cdef object _jobs

    def __init__(self, uint64_t index):
        self.index = index
        self.issued_index = index
        self.last_ticket = 0
        self.progressed_at = 0
        self._jobs = deque()

    def __len__(self):
        """Returns how many jobs are in flight."""
        return len(self._jobs)

    def begin(self, uint64_t last_index, double now):
        """Returns the ticket of a new job that makes the entries up to `last_index` durable."""
        if not self._jobs:
            self.progressed_at = now
        self._jobs.append((last_index, now))
        self.issued_index = last_index
        self.last_ticket += 1
        return self.last_ticket

    def end(self, uint64_t ticket, double now):
        """Marks the job of `ticket` and all earlier ones as durable.

        Raises InvariantViolation if the ticket was never issued.
        """
        self._end(ticket, now)

    cdef int _end(self, uint64_t ticket, double now) except -1:
        cdef uint64_t last_index
        if ticket > self.last_ticket:
            raise InvariantViolation(f"ticket {ticket} was never issued")
        while self._jobs and self.last_ticket - <uint64_t>len(self._jobs) < ticket:
            last_index = self._jobs.popleft()[0]
            self.index = max(self.index, last_index)
            self.progressed_at = now
        return 0

    def truncate_to(self, uint64_t index):
        """Records that entries above `index` were dropped, so that no job in flight counts them as durable."""
        self.index = min(self.index, index)
        self._jobs = deque([(min(last_index, index), issued_at) for last_index, issued_at in self._jobs])

    def is_slow(self, double now, double limit):
        """Returns whether the oldest job in flight was issued more than `limit` seconds ago."""
        return len(self._jobs) > 0 and now - self._jobs[0][1] > limit

    def is_stalled(self, double now, double limit):
        """Returns whether jobs are in flight and the disk has completed none for more than `limit` seconds."""
        return len(self._jobs) > 0 and now - self.progressed_at > limit


cdef class LeadershipBase:
    """The members of a leader, the entries that it appends, and the index that it may commit."""

    cdef readonly str _node_id
    cdef readonly object _term
    cdef readonly object _log
    cdef uint64_t _max_inflight
    cdef uint64_t _max_inflight_bytes
    cdef double _late_notice
    cdef public uint64_t first_index
    cdef public dict peers
    cdef public uint64_t round
    cdef public double elected_at
    cdef public uint64_t newest_change
    cdef public uint64_t newest_awaited
    cdef public double notice_at
    cdef public double committed_at
    cdef object _rounds

    def __init__(
        self,
        str node_id,
        term,
        log,
        uint64_t max_inflight,
        uint64_t max_inflight_bytes,
        double late_notice,
        double now,
    ):
        """`late_notice` is how many seconds after the commit of a command its notice is due."""
        self._node_id = node_id
        self._term = term
        self._log = log
        self._max_inflight = max_inflight
        self._max_inflight_bytes = max_inflight_bytes
        self._late_notice = late_notice
        self.first_index = log.last_index + 1
        self.peers = {}
        self.elected_at = now
        self.newest_change = self.first_index
        self.notice_at = NEVER
        self.committed_at = now
        self._rounds = deque()

    def has_window(self):
        """Returns whether the window of every streamed member has room for another AppendEntries."""
        cdef ProgressBase peer
        for peer in self.peers.values():
            if peer.is_streamed and not peer._has_window(self._max_inflight, self._max_inflight_bytes):
                return False
        return True

    def replicate(self, entries, commit_index):
        """Appends entries to the log, and returns the AppendEntries that brings them to all streamed members.

        That message has the commit index, so no notice is due any more.
        """
        cdef ProgressBase peer
        cdef bytes line
        cdef uint64_t nbytes = 0, commit = commit_index, prev
        prev_index = self._log.last_index
        prev_term = self._log.last_term
        terms, lines = extend(self._log, self._term, entries)
        prev = prev_index
        for line in <tuple>lines:
            nbytes += PyBytes_GET_SIZE(line)
        for peer in self.peers.values():
            if peer.is_streamed:
                peer._sent(prev, len(<tuple>lines), nbytes, commit)
        self.notice_at = NEVER
        return self._message(prev_index, prev_term, commit_index, terms, lines)

    def message(self, prev, prev_term, commit_index, tuple terms not None, tuple lines not None):
        """Returns an AppendEntries of this leader in the current round."""
        return self._message(prev, prev_term, commit_index, terms, lines)

    cdef object _message(self, object prev, object prev_term, object commit_index, tuple terms, tuple lines):
        cdef object made = new_instance(&_message)
        put(made, _leader_id, self._node_id)
        put(made, _message_term, self._term)
        put(made, _prev_log_index, prev)
        put(made, _prev_log_term, prev_term)
        put(made, _leader_commit, commit_index)
        put(made, _terms, terms)
        put(made, _lines, lines)
        put(made, _message_round, self.round)
        return made

    def enter_round(self, uint64_t number, double now, uint64_t commit_index, double oldest):
        """Gives later messages this round number. Remembers when the round began, and the commit index at that time.

        Forgets all rounds from before `oldest`.
        """
        self.round = number
        self._rounds.append((number, now, commit_index))
        while self._rounds[0][1] < oldest:
            self._rounds.popleft()

    def record_ack(self, ProgressBase peer not None, ack, double now):
        """Counts what an answer of this term says about a member's log, and when the member was reached."""
        cdef object of_round = ack.round
        cdef bint has_round = of_round is not None
        cdef uint64_t answered = of_round if has_round else 0
        cdef uint64_t covered = peer.sent_index
        if not has_round and not (peer.echoes_rounds or peer.takes_pieces):
            # This peer gets one message at a time, so it answers the newest one. Older Valkey servers answer with the
            # end of their own log, which may differ from ours after that message.
            covered = peer.newest_end
            answered = peer.sent_round if peer.unanswered else 0
        peer.answered_link = True
        peer.unanswered = False
        peer.heard_at = now
        peer.silent_since = now
        peer.echoes_rounds = has_round
        peer.applies_voters = not has_round
        peer.repl_offset = ack.repl_offset
        if ack.success:
            # The peer cannot vouch for what was not sent on this link **(stricter)**
            peer._acknowledged(min(<uint64_t>ack.index, covered))
        if peer.acked_round < answered <= self.round:
            self._reached(peer, answered)

    cdef int _reached(self, ProgressBase peer, uint64_t answered) except -1:
        """Records the first answer to a round."""
        # If the round is not known any more, the time of the election and 0 are safe bounds.
        cdef double began_at = self.elected_at
        cdef uint64_t told = 0
        for number, time, commit_index in reversed(self._rounds):
            if number <= answered:
                began_at = time
                told = commit_index
                break
        peer.acked_round = answered
        peer.fresh_at = max(peer.fresh_at, began_at)
        if peer.state is not SNAPSHOT:  # its heartbeats tell no commit index
            peer.knew_commit = peer.told_commit
            peer.told_commit = max(peer.told_commit, min(told, peer.match_index))
        return 0

    def maybe_commit(self, voters, uint64_t own_durable, uint64_t commit_index, double now):
        """Returns the commit index: the highest index that is durable on a majority of `voters`, this node's own disk
        included, if the entry is of the leader's own term (figure 3.1, "Leaders", last rule; 3.6.2). Otherwise returns
        `commit_index`, which never falls.

        If the index has advanced, a notice to the members is due. Plain commands may be announced a little later than
        other entries (PROTOCOL 5.4).
        """
        cdef ProgressBase peer
        cdef list reached = []
        cdef uint64_t index = 0
        cdef Py_ssize_t above = 0, count = len(voters)
        for voter in voters:
            peer = self.peers.get(voter)
            if peer is not None:
                index = 0 if peer.lost_log else peer.match_index
            else:
                index = own_durable if voter == self._node_id else 0
            if index > commit_index:
                above += 1
                reached.append(index)
        # Only if a majority is above the commit index, the order among those decides.
        if above * 2 <= count:
            return commit_index
        reached.sort()
        index = reached[above - 1 - count // 2]
        # the leader appended all entries from `first_index` on in its own term
        if index < self.first_index:
            return commit_index
        self.committed_at = now
        self.notice_at = min(self.notice_at, now + self._late_notice if self.newest_change <= commit_index else now)
        return index


cdef class SteadyLeader:
    """A leader that only replicates commands: it sends them, counts their copies, and commits them.

    `member.steady` decides when this class can be used. Each method handles one event. It returns what the caller must
    do, as (storage job, messages by link), or `NO_ORDERS` if there is nothing to do. If the event is unusual, it
    changes nothing and returns None.
    """

    cdef object _raft
    cdef object _term
    cdef LeadershipBase _leading
    cdef Writes _writes
    cdef object _voters
    cdef dict _answering
    cdef object _next_entry
    cdef object _new_job

    def __init__(
        self,
        raft,
        LeadershipBase leading not None,
        Writes writes not None,
        voters,
        dict answering not None,
        next_entry,
        new_job,
    ):
        """`raft` has the attributes `now`, `current_term`, `commit_index` and `commit_to`.

        `answering` has the link of each streamed member, with what waits for an answer on it. `next_entry` is that of
        `batch.PendingProposals`. `new_job` gets a ticket, the first index and the lines to store.
        """
        self._raft = raft
        self._term = raft.current_term
        self._leading = leading
        self._writes = writes
        self._voters = voters
        self._answering = answering
        self._next_entry = next_entry
        self._new_job = new_job

    @property
    def notice_at(self):
        """When members must be told the current commit index."""
        return self._leading.notice_at

    def on_commands(self, now):
        """Sends this node's own commands to all members."""
        if not self._leading.has_window():
            return None
        entry = self._next_entry(self._term, now)
        return self.on_batches(now) if entry is None else self.append((entry,), now)

    def append(self, entries, now):
        """Appends commands. Call it only while `LeadershipBase.has_window` is true."""
        cdef list sends = []
        raft = self._raft
        raft.now = now
        message = self._leading.replicate(entries, raft.commit_index)
        first = self._writes.issued_index + 1
        ticket = self._writes.begin(self._leading._log.last_index, now)
        for link, (waits, _) in self._answering.items():
            (<dict>waits).setdefault("log", now)
            sends.append((link, message))
        return self._new_job(ticket, first, message.lines), sends

    def on_message(self, link, message, now):
        """Counts an acknowledgement of a member. Passes any other message to `on_request`."""
        cdef dict waits
        cdef ProgressBase peer
        if type(message) is not _Ack:
            return self.on_request(link, message, now)
        answering = self._answering.get(link)
        if answering is None or not message.success or message.term != self._term:
            return None
        waits, peer = answering
        waits.pop("log", None)
        waits.pop("snapshot", None)
        self._leading.record_ack(peer, message, now)
        return self._commit(now)

    def on_stored(self, ticket, now):
        """Counts this node's own copy, which is durable now."""
        self._writes._end(ticket, now)
        return self._commit(now)

    cdef object _commit(self, object now):
        """Commits what a majority has by now."""
        cdef uint64_t before
        raft = self._raft
        raft.now = now
        commit_index = raft.commit_index
        index = self._leading.maybe_commit(self._voters, self._writes.index, commit_index, now)
        if index == commit_index:
            return _NO_ORDERS
        raft.commit_to(index)
        before = commit_index
        return (None, []) if self._leading.newest_awaited <= before else self.notices()

    def on_batches(self, now):
        """Sends commands that do not fit into one entry of a known client."""
        raise NotImplementedError

    def on_request(self, link, message, now):
        """Takes a message that is no answer."""
        raise NotImplementedError

    def notices(self):
        """Notifies the members that forwarded an entry which is committed now."""
        raise NotImplementedError


def extend(log, term, entries):
    """Appends entries of a leader to its log. Returns their terms and lines."""
    cdef bytes prefix = b"%d " % term
    cdef tuple lines = tuple([prefix + entry for entry in entries])
    cdef tuple terms = (term,) * len(lines)
    log.extend(terms, lines)
    return terms, lines
