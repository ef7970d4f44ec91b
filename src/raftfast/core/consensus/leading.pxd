# The C types of leading.py. Each attribute must be listed here.

cimport cython
from libc.stdint cimport uint64_t

from raftfast.core.consensus.reads cimport ReadRounds

cdef double _NEVER
cdef object _PROBE, _REPLICATE, _SNAPSHOT


@cython.final
cdef class Progress:
    cdef public uint64_t match_index, next_index, sent_index, sent_commit, refusals, sent_round, newest_end
    cdef public uint64_t acked_round, told_commit, knew_commit, inflight_bytes
    cdef public uint64_t begun_after, awaited_index, snapshot_index, hold_index
    cdef public bint may_be_installing
    cdef public object claimed_index
    cdef public bint linked, is_streamed, unanswered, answered_link, applies_voters, takes_pieces, lost_log
    cdef public double fresh_at, silent_since
    cdef public object state, echoes_rounds, heard_at, repl_offset, _inflight

    cpdef bint has_window(self, Py_ssize_t max_count, uint64_t max_bytes)
    cpdef sent(self, uint64_t prev_index, uint64_t count, uint64_t nbytes, uint64_t commit_index)
    cpdef acknowledged(self, uint64_t index)


cpdef majority_value(list reached, default)


cdef class Leadership:
    cdef public uint64_t first_index, round, newest_change, newest_awaited, _max_inflight_bytes
    cdef public Py_ssize_t _max_inflight
    cdef public double elected_at, notice_at, committed_at
    cdef public dict peers, _messages
    cdef readonly ReadRounds reads
    cdef public object snapshot_bytes, heartbeat_at, resign_at
    cdef public object _node_id, _term, _log, _config, _old_leader, _rounds, _round_is_due
    cdef public object _announced_index, _commit_mark, _commit_at_beat, _transfer, _timeout_now_sent

    @cython.locals(peer=Progress)
    cpdef bint has_window(self)
    @cython.locals(peer=Progress, nbytes=uint64_t, lines=tuple)
    cpdef replicate(self, entries, commit_index)
    cpdef message(self, prev, prev_term, commit_index, terms, lines)
    @cython.locals(covered=uint64_t, has_round=bint)
    cpdef record_ack(self, Progress peer, ack, double now)
    @cython.locals(peer=Progress, reached=list, index=uint64_t)
    cpdef maybe_commit(self, voters, uint64_t own_durable, uint64_t commit_index, double now)
    @cython.locals(peer=Progress, reached=list)
    cpdef bint is_answered(self, uint64_t number, voters) except -1
    cpdef bint confirms_reads(self, voters) except -1
    cpdef announce(self, commit_index)


cpdef tuple extend(log, term, entries)
