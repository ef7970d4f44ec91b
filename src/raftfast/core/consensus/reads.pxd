# The C types of reads.py. Each attribute must be listed here.

cimport cython


@cython.final
cdef class ReadRounds:
    cdef public bint is_in_flight, is_unsent
    cdef readonly object round, index
    cdef list _waiting, _in_flight

    cpdef add(self, token)
    cpdef list confirm(self)
