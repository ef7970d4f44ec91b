# The C types of session_table.py. Each attribute must be listed here.
# Sequence numbers stay Python's integers: they reach 2^64 - 1, and their differences can be negative.

cimport cython

cdef object _run, _pack_results


@cython.final
cdef class SessionRecord:
    cdef public object last_index, greatest, applied
    cdef public dict results
    cdef public Py_ssize_t result_bytes
    cdef public bint shared


cdef class SessionTable:
    cdef public object revision, floor, _sessions, _closed, _window, _mask, _max_sessions
    cdef public Py_ssize_t _max_result_bytes

    @cython.locals(session=SessionRecord)
    cpdef begin(self, client_id, sequence, index, count)
    @cython.locals(session=SessionRecord, size=Py_ssize_t)
    cpdef record(self, client_id, sequence, index, result)
