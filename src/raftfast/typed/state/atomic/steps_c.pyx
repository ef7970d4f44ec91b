# cython: language_level=3, binding=True, auto_pickle=False, nonecheck=True, annotation_typing=False
"""The usual steps of an atomic command. Its pure twin `steps_py` explains each name. It uses no pointers.

This twin uses a draft for later commands too, unless one has taken its `index`, which a loop or a view may keep.
"""

from cpython.pythread cimport PyThread_get_thread_ident

from raftfast.typed.values import codec_c as _codec
from raftfast.typed.values import shapes as _shapes

__all__ = ["Changes", "Draft", "Field", "OnStandIn"]

cdef object cut = _codec.cut
cdef object ABSENT = _shapes.ABSENT, DictLike = _shapes.DictLike, Refused = _shapes.Refused, TooLarge = _shapes.TooLarge


cdef inline unsigned long this_thread() noexcept:
    return <unsigned long>PyThread_get_thread_ident()


cdef Py_ssize_t end_of_number(bytes row) except -1:
    """Returns the position of the comma that follows a key of the type `int`."""
    cdef Py_ssize_t at = 0
    while at < len(row) and row[at] != ord(","):
        at += 1
    return at


cdef class Draft:
    cdef readonly object rules, pages, view, base
    cdef public object indexes, ends
    cdef public dict live
    cdef readonly dict gone, added
    cdef public Py_ssize_t changes
    cdef readonly Py_ssize_t count, size
    cdef object name, on_live, key_class, encode_key, separator, encode_value, are_plain, outline, depth, limit
    cdef object last_key, last_row
    """The row that `get` has found last, so that `prepare` need not look for it."""
    cdef dict constants
    cdef list rows
    cdef bint was_detached, is_given_out

    def __init__(self, rules, pages, view):
        self.rules, self.name, self.on_live, self.constants = rules, rules.name, rules.on_live, rules.constants
        self.key_class, self.encode_key, self.separator = rules.key_class, rules.encode_key, rules.separator
        self.encode_value, self.are_plain, self.outline = rules.encode_value, rules.are_plain, rules.outline
        self.depth, self.limit = rules.depth, rules.limit
        self.gone, self.added, self.rows = {}, {}, []
        self.begin(pages, view)

    cdef begin(self, pages, view):
        self.pages, self.view = pages, view
        self.count = self.size = 0
        self.was_detached = pages.is_detached
        if self.was_detached:
            pages.close()
            pages.is_detached = False
        Draft.read_from(self, pages)  # a call through the class skips the search for an override
        self.view._pages = self

    cpdef read_from(self, base):
        self.base, self.live, self.indexes, self.ends = base, base.live, base.indexes, None
        self.last_key = ABSENT
        self.gone.clear()
        self.added.clear()
        if self.indexes is not None:
            self.indexes.begin()

    @property
    def index(self):
        self.is_given_out = True
        return self

    cpdef bint has(self, key) except -1:
        return key in self.live or (key in self.base.index and key not in self.gone)

    def __contains__(self, key):
        return Draft.has(self, key)

    def __len__(self):
        return len(self.base.index) - len(self.gone) + len(self.added)

    cdef inline note_use(self, key):
        if self.indexes is not None:
            self.indexes.used[key] = None

    def get(self, key):
        value = self.live.get(key, ABSENT)
        if value is ABSENT:
            if key in self.gone or not (row := self.base.row(key)):
                raise KeyError(key)
            if type(row) is bytes:
                value = self.base.copy_of(row)
                if self.on_live is not None:
                    self.on_live(value, True)
            else:
                value = self._copy_of_kept(key, row.value)
            self.last_key, self.last_row = key, row
            self.count += 1
            self.size += len(row)
            self.live[key] = value
        self.note_use(key)
        return value

    def put(self, key, value):
        cdef bint is_new = not Draft.has(self, key)
        if self.constants and <size_t><void*>value in self.constants:
            value = self._copy_of_constant(key, value)
        elif self.on_live is not None:
            self.on_live(value, False)
        if is_new:
            self.added[key] = None
            self.changes += 1
        self.live[key] = value
        self.note_use(key)

    def delete(self, key):
        if not Draft.has(self, key):
            raise KeyError(key)
        self.live.pop(key, None)
        if self.added.pop(key, ABSENT) is ABSENT:
            self.gone[key] = None
        self.changes += 1
        self.note_use(key)

    cpdef prepare(self):
        if not self.live:
            return
        if self.indexes is not None:
            self.indexes.let_go()
        cdef bint are_plain = self.pages.pending is None and self.are_plain(self.outline, self.live)
        for key, value in self.live.items():
            if key not in self.added:
                old = self.last_row if key is self.last_key else self.base.row(key)
                if type(old) is bytes and self.key_class is int:
                    head = (<bytes>old)[: end_of_number(old) + 1]
                elif type(old) is bytes:
                    head = (<bytes>old)[: <Py_ssize_t>cut(old, 0, len(old), 0) + 1]
                else:
                    head = old.head or self._stored_key(key)[1]
                row = head + self.text(key, value, old, are_plain)
                if row != old:
                    self.rows.append((key, row))
        for key in self.added:
            stored, head = self.stored_key(key)
            self.rows.append((stored, head + self.text(key, self.live[key], b"", are_plain)))

    cdef tuple stored_key(self, key):
        if type(key) is self.key_class:
            try:
                return key, self.encode_key(key, self.depth) + self.separator
            except Refused:
                pass
        return self._stored_key(key)

    cdef text(self, key, value, old, bint is_plain):
        if is_plain:
            try:
                text = self.encode_value(value, self.depth, self.limit)
                if len(text) <= <Py_ssize_t>self.limit:
                    return text
            except (Refused, TooLarge):
                pass
        return self._checked_text(key, value, old)

    cpdef publish(self):
        if self.base is not self.pages:
            Draft.release(self)
            self.pages.publish(None, self.rows)
        elif self.rows or self.gone:
            self.live.clear()
            self.pages.publish(self.gone, self.rows)
            self.indexes = None

    cpdef release(self):
        self.live.clear()
        self.live = {}
        if self.indexes is not None:
            indexes, self.indexes = self.indexes, None
            indexes.finish(self.base)

    cpdef close(self):
        Draft.release(self)
        self.changes += 1
        self.base, self.ends, self.last_key, self.last_row = self.pages, None, ABSENT, None
        self.gone.clear()
        self.added.clear()
        del self.rows[:]
        if self.was_detached:
            self.pages.is_detached = True
        self.view._pages = self.pages


cdef class Changes:
    cdef readonly object state, ending
    cdef public object stand_in, report
    cdef readonly unsigned long thread
    cdef readonly dict used, new
    cdef readonly list drafts
    cdef public bint is_usual
    cdef dict fields, singles, large, spare
    cdef object new_draft, new_view, depth
    cdef Py_ssize_t most_rows, most_bytes

    def __init__(self, state, dict used not None, dict singles not None, dict large not None, makers, limits):
        self.state, self.used, self.singles, self.large = state, used, singles, large
        self.new, self.drafts, self.spare, self.fields = {}, [], {}, vars(state)
        self.is_usual = True
        self.ending = self.end  # bound only once
        self.new_draft, self.new_view = makers
        self.depth, self.most_rows, self.most_bytes = limits

    def is_running(self):
        return self.thread == this_thread()

    cpdef value_of(self, name):
        if self.thread != this_thread():
            return self._outside(name)
        if name in self.singles:
            return self.new[name] if name in self.new else self.fields[name]
        if name in self.used:
            return self.used[name]
        return Changes.open(self, name, self.fields[name]) if name in self.large else self._first_use(name)

    cpdef open(self, name, large):
        cdef Draft draft = self.spare.pop(name, None)
        view = self.new_view()
        if draft is None:
            draft = <Draft?>self.new_draft(self.large[name], large._pages, view)
        else:
            draft.begin(large._pages, view)
        self.drafts.append(draft)
        self.used[name] = view
        return view

    cpdef assign(self, name, value):
        if self.thread == this_thread() and name in self.singles:
            try:
                self.new[name] = self.singles[name](value, self.depth)
                return
            except Refused:
                pass
        self._assign(name, value)

    def end(self, state):
        cdef Draft draft
        cdef Py_ssize_t count = 0, size = 0
        self.thread = 0
        try:
            if state._inner.has_succeeded:
                if not self.is_usual:
                    self._prepare()
                for draft in self.drafts:
                    Draft.prepare(draft)
                for draft in self.drafts:
                    Draft.publish(draft)
                for name, value in self.new.items():
                    self.fields[name] = value
        finally:
            for draft in self.drafts:
                count += draft.count
                size += draft.size
                Draft.close(draft)
                if not draft.is_given_out:
                    draft.pages = draft.base = draft.view = None
                    self.spare[draft.name] = draft
            if not self.is_usual:
                self.is_usual = True
                self._forget()
            self.used.clear()
            self.new.clear()
            del self.drafts[:]
        if self.report is not None and (count > self.most_rows or size > self.most_bytes):
            self.report(state, count, size)


cdef class Field:
    cdef Changes changes
    cdef object kind, name

    def __init__(self, Changes changes not None, kind, name):
        self.changes, self.kind, self.name = changes, kind, name

    cdef Changes checked(self):
        if self.changes is None:
            raise TypeError("the field is not initialised")
        return self.changes

    def __get__(self, stand_in, owner):
        return getattr(self.kind, self.name) if stand_in is None else Changes.value_of(self.checked(), self.name)

    def __set__(self, stand_in, value):
        Changes.assign(self.checked(), self.name, value)

    def __delete__(self, stand_in):
        raise AttributeError(f"{self.kind.__name__}.{self.name} can't be deleted: assign a value instead")


cdef class OnStandIn:
    cdef object function, work_of, report
    cdef dict __dict__

    def __init__(self, function, work_of, report):
        self.function, self.work_of, self.report = function, work_of, report

    def __call__(self, state, *args):
        inner = state._inner
        cdef Changes work = inner.work
        if work is None:
            work = <Changes?>self.work_of(state)
        inner.after = work.ending
        work.report = self.report
        work.thread = this_thread()
        if len(args) == 1:
            result = self.function(work.stand_in, args[0])
        else:
            result = self.function(*((work.stand_in,) + args))
        return result.copy() if isinstance(result, DictLike) else result
