# The C types of leader_path.py. Each attribute must be listed here.

cimport cython

from raftfast.core.consensus.durability cimport Durability
from raftfast.core.consensus.leading cimport Leadership, Progress
from raftfast.core.consensus.reads cimport ReadRounds
from raftfast.core.replication.pending cimport PendingProposals
from raftfast.core.replication.read_barriers cimport Barriers


cdef class LeaderPath:
    cdef public object has_round, valid_until
    cdef object _member, _raft, _term, _voters, _voting, _needed, _may_begin_round, _work, _proposals
    cdef object _max_bytes, _max_joined
    cdef readonly bint is_joining
    cdef list _streamed, _quickest
    cdef dict _answering, _proposing
    cdef Leadership _leadership
    cdef Durability _writes
    cdef Barriers _barriers
    cdef ReadRounds _reads
    cdef PendingProposals _pending

    @cython.locals(sends=list, waits=dict)
    cdef append(self, entries, now)
    @cython.locals(waits=dict, peer=Progress)
    cpdef on_message(self, link, message, now)
    cdef _commit(self, now)
    cdef bint _is_storing(self, now) except -1
    cdef _on_read_index(self, link, peer, number, now)
    @cython.locals(progress=Progress, each=tuple, asked=list)
    cdef list _begin_round(self, now, bint asks_all)
    cdef list _confirm_reads(self)
    @cython.locals(progress=Progress)
    cdef list _notify(self, list members, now)
