# The C types of follower_path.py. Each attribute must be listed here.

from raftfast.core.replication.read_barriers cimport Barriers


cdef class FollowerPath:
    cdef readonly object from_leader, valid_until, notice_at
    cdef object _member, _to_leader, _leader, _writes
    cdef Barriers _barriers

    cdef _on_read_index_ok(self, message, now)


cdef class ClientPath:
    cdef readonly object valid_until
    cdef object _client, _link
