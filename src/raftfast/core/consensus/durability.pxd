# The C types of durability.py. Each attribute must be listed here.

cimport cython
from libc.stdint cimport uint64_t


@cython.final
cdef class _Promised:
    cdef public object hard_state, held, owed


@cython.final
cdef class Durability:
    cdef public uint64_t index, issued_index, last_ticket
    cdef public double progressed_at
    cdef public bint promised
    cdef public object hard_state, _jobs
    cdef public dict awaited, _owed
    cdef public list _held

    cpdef begin(self, uint64_t last_index, double now)
    cpdef end(self, uint64_t ticket, double now)
