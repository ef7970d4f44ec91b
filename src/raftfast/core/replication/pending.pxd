# The C types of pending.py. Each attribute must be listed here.

cimport cython
from libc.stdint cimport uint64_t

from raftfast.core.histogram cimport Histogram


@cython.final
cdef class ClientSession:
    cdef readonly object client_id
    cdef readonly uint64_t next_sequence
    cdef readonly set outstanding
    cdef uint64_t _oldest
    cdef bytes _name

    cpdef bint has_window(self, uint64_t window)
    @cython.locals(sequence=object)
    cpdef take_sequence(self)
    cpdef done(self, sequence)
    cpdef key(self, sequence)
    cpdef Proposal propose(self, batch, now, deadline)


@cython.final
cdef class Proposal:
    cdef readonly object key, entry, token, deadline, nbytes, count, sequence, taken_at
    cdef readonly bint is_open
    cdef public object sent_term, sent_count
    cdef public ClientSession client
    cdef uint64_t _place


@cython.final
cdef class PendingProposals:
    cdef public list clients
    cdef readonly Histogram times
    cdef object _intake, _answer, _timeout
    cdef public uint64_t disruptions
    cdef uint64_t _window, _ended
    cdef dict _open, _by_key

    cpdef add(self, Proposal proposal)
    @cython.locals(client=ClientSession)
    cpdef take_next(self, term, now)
    @cython.locals(same=list)
    cpdef end(self, Proposal proposal)
    @cython.locals(same=list, proposal=Proposal)
    cpdef succeed(self, key, result, now)
