# The C types of driver.py, for what each message uses. Other attributes are in the instance's dict.

from raftfast.core.histogram cimport Histogram


cdef class Driver:
    cdef dict __dict__
    cdef object __weakref__
    cdef public object member, world, links, disk, compaction, feeds
    cdef public object _jobs, _path, _offload, _unsent, _run_in_command_context
    cdef readonly Histogram fsync_times, apply_times
    cdef public Py_ssize_t jobs_queued, jobs_done, _jobs_taken
    cdef public bint _scheduled, _has_reads, _is_awaited, _is_due
    cdef public double _notify_at, _apply_at, _wakes_at, _tick_at, _storing_since

    # Never `cdef`: the driver of a client and that of the simulator override methods.
    cpdef request_turn(self)
    cpdef end_offload(self)
    cpdef _apply(self, now)
    cpdef _turn_on_path(self, path, now)
    cpdef _send_reads(self, path, now)
    cpdef _run_step(self, path, step, now)
    cpdef _answer(self)
