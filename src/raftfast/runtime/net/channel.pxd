# The C types of channel.py. Each attribute must be listed here.

from raftfast.runtime.net.cipher cimport Cipher


cdef class Channel:
    cdef readonly object link, key, get_write_buffer_size, set_write_buffer_limits, get_extra_info
    cdef readonly object is_closing, is_reading, pause_reading, resume_reading, close, abort
    cdef readonly object _transport
    cdef object _auth
    cdef Cipher _cipher
