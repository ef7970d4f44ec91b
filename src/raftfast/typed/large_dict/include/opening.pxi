# Opens and closes the `LargeDict`s of a state for each command, a part of rows_c.pyx. It uses no pointers.

cdef long KEPT_OBJECTS = since.KEPT_OBJECTS, RESET_ROWS = since.RESET_ROWS
cdef uint64_t REVIEW_RUNS = RUNS_PER_REVIEW
cdef Py_ssize_t MOST_DECODED = MAX_DECODED, MOST_DECODED_BYTES = MAX_DECODED_BYTES


cdef class Opening:
    cdef object function, report, closing
    cdef uint64_t runs
    cdef dict __dict__

    def __init__(self, function, report):
        self.function, self.report = function, report
        self.closing = self.close  # bound only once

    def __call__(self, *args):
        state = args[0]
        inner = state._inner
        cdef long level = inner.schema.level
        cdef bint keeps_objects = level >= KEPT_OBJECTS
        cdef dict fields = state.__dict__, on_live = inner.kept_rows.on_live
        cdef Rows rows
        inner.after = self.closing
        for name in <dict?>inner.plan.large:
            rows = <Rows?>fields[name]._pages
            if rows.pending is not None and level < RESET_ROWS:
                rows.follow(None)
            Rows.open(rows, keeps_objects)
            rows.on_live = on_live.get(name) if keeps_objects and on_live else None
        result = self.function(*args)
        return result.copy() if isinstance(result, DictLike) else result

    def close(self, state):
        inner = state._inner
        cdef dict names = inner.plan.large, fields = state.__dict__, kept = None
        cdef Py_ssize_t count = 0, size = 0
        cdef bint is_due = False, is_in_doubt = bool(inner.kept_rows.seen)
        cdef Rows rows
        self.runs += 1
        try:
            for name in names:
                rows = <Rows?>fields[name]._pages
                if rows.indexes is not None:
                    rows.indexes.let_go()
                is_due = is_due or (self.runs % REVIEW_RUNS == 0 and len(rows.kept_pages) != 0)
                is_in_doubt = is_in_doubt or Rows.is_in_doubt(rows)
            if is_due or is_in_doubt:
                kept = inner.kept_rows.decide(fields, is_due)
        finally:
            for name in names:
                rows = <Rows?>fields[name]._pages
                count += rows.decoded.count
                size += rows.decoded.size
                Rows.close(rows, None if kept is None else kept.get(name))
        if count > MOST_DECODED or size > MOST_DECODED_BYTES:
            self.report(state, count, size)
