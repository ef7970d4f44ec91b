# The C types of read_barriers.py. Each attribute must be listed here.

cimport cython


@cython.final
cdef class _Waiting:
    cdef readonly object token
    cdef readonly double deadline
    cdef readonly bint is_forwarded


@cython.final
cdef class Barriers:
    cdef readonly object intake
    cdef readonly list waiting, confirmed_reads
    cdef object _config, _answer, _number
    cdef dict _asked
    cdef double _not_before

    cpdef gather(self, double now)
    cpdef bint may_ask(self, double now)
    cpdef begin_request(self)
    cpdef on_confirmed(self, number, index)
    @cython.locals(read=_Waiting, batch=list)
    cpdef serve(self, last_applied, commit_index=*)
