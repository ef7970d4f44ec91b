# The C types of cipher.py. Each attribute must be listed here.

from libc.stdint cimport int64_t


cdef class Cipher:
    cdef public object end_reason
    cdef public bint is_offloaded
    cdef public object _incoming, _outgoing, _tls
    cdef public int64_t _left

    cpdef encrypt(self, data)
    cpdef decrypt(self, data)
    cpdef take_output(self)
