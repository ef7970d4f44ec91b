# cython: language_level=3, binding=True, auto_pickle=False, wraparound=False, annotation_typing=False
"""`Walk`, which finds what the text of a value would lose. Its pure twin `walk_py` explains each name."""

# Reading an attribute may run any code, and `give_way` lets other threads run. So each loop holds its item, and the
# step to it. That one reference and the container's are all that a value has if it is in one place: see `look_at`.

cimport cython
from cpython.long cimport PyLong_AsLongLongAndOverflow
from cpython.object cimport Py_TYPE, PyObject, PyTypeObject
from cpython.ref cimport Py_INCREF
from cpython.tuple cimport PyTuple_New, PyTuple_SET_ITEM

from . import shapes as _shapes
from . import walk_kinds as _kinds

__all__ = ["Outline", "Survey", "Walk"]

cdef enum:
    OPTIONAL, UNION, SINGLE, TIME, CHOICE, CLOSED, ITEMS, FIXED, SET, DICT, KEYED, RECORD  # as in `Kind`
    ALONE = 2
    MAX_STEPS = 140
    VALUES_IN_A_ROW = 4096

cdef int MAX_DEPTH = _kinds.MAX_DEPTH
cdef int SAFE_DEPTH = _kinds.SAFE_DEPTH
cdef frozenset SCALARS = _kinds.SCALARS
cdef object ABSENT = _shapes.ABSENT
cdef object give_way = _kinds.give_way
cdef object has_usual_zone = _kinds.has_usual_zone
cdef object is_same = _kinds.is_same
cdef tuple NO_STEPS = ()

include "include/attributes.pxi"


@cython.final
cdef class Outline:
    cdef readonly object shape
    cdef public int kind
    cdef public object cls, choose, attributes
    cdef public bint is_mutable, derives
    cdef public frozenset accepted, usual
    cdef public Outline key, item
    cdef public tuple parts, names, reads
    cdef public dict by_class
    cdef public Py_ssize_t count

    def __cinit__(self, shape):
        self.shape = shape
        self.kind = CLOSED
        self.accepted = frozenset()
        self.parts = self.names = self.reads = ()
        self.by_class = {}
        self.count = -1


cdef inline object id_of(object value):
    return <size_t><void*>value


cdef inline tuple untracked(tuple finding):
    """Many findings would start a full garbage collection in the pause. No value refers to one, so it is in no cycle."""
    if finding:
        PyObject_GC_UnTrack(<void*>finding)
    return finding


cdef inline bint is_equal(object first, object second) except -1:
    return first is second or first == second


cdef inline bint is_same_scalar(object first, object second) except -1:
    if type(first) is type(second) and (type(first) is str or type(first) is int):
        return first == second
    return first is second or is_same(first, second)


@cython.final
cdef class Walk:
    cdef readonly dict first, deriving
    cdef readonly list shared, odd, keyed, attributes
    cdef readonly bint has_objects, has_stopped
    cdef bint stops_early, splits_immutable
    cdef dict ranges
    cdef list copies
    cdef set in_keys
    cdef bint is_unchecked, is_busy, is_deep
    cdef long long opened
    cdef int in_key, in_deriving, in_split, depth
    cdef unsigned int seen
    cdef tuple start
    """The path of the value at which the walk began."""
    cdef PyObject* steps[MAX_STEPS]
    """The further steps. For NULL, `numbers` has an index, or the complement of a position."""
    cdef Py_ssize_t numbers[MAX_STEPS]

    def __cinit__(self, dict ranges=None, *, bint stops_early=False, bint splits_immutable=False):
        self.stops_early = stops_early
        self.splits_immutable = splits_immutable
        self.ranges = ranges or None
        self.reset()

    cdef int reset(self) except -1:
        self.first, self.deriving = {}, {}
        self.shared, self.odd, self.keyed, self.attributes, self.copies = [], [], [], [], []
        self.has_objects = False
        self.in_keys = set()
        return 0

    cdef inline int begin(self, tuple path) except -1:
        if self.is_busy:
            raise RuntimeError("a walk can't begin inside itself")
        self.is_busy = True
        self.start = path
        self.depth = self.in_key = self.in_deriving = self.in_split = 0
        self.is_unchecked = self.has_stopped = False
        return 0

    cdef inline bint has_findings(self):
        return bool(self.shared) or bool(self.odd) or bool(self.keyed) or bool(self.attributes)

    cdef inline int forget(self) except -1:
        self.is_busy = False
        self.opened = 0
        if self.first or self.in_keys or self.shared or self.odd or self.keyed or self.deriving:
            return self.reset()
        if self.attributes:
            self.attributes, self.has_objects = [], False
        return 0

    def visit(self, Outline outline not None, tuple path not None, value):
        self.begin(path)
        try:
            return self.look(outline, value, True)
        finally:
            self.is_busy = False

    def visit_item(self, Outline outline not None, tuple path not None, dict items not None, key):
        value = items[key]
        self.begin(path)
        try:
            return self.look(outline, value, Py_REFCNT(<PyObject*>value) > ALONE)
        finally:
            self.is_busy = False

    def visit_rows(self, Outline outline not None, tuple path not None, dict items not None):
        self.begin(path)
        try:
            self.depth = 1
            for key, item in items.items():
                self.steps[0] = <PyObject*>key
                self.look(outline, item, Py_REFCNT(<PyObject*>item) > ALONE + 1)
        finally:
            self.is_busy = False

    def are_plain(self, Outline outline not None, dict items not None, bint ignores_attributes=False):
        self.begin(NO_STEPS)
        self.opened, self.is_deep = 1, False
        try:
            for value in items.values():
                self.look_at(outline, value, NULL, 0)
            if self.has_stopped:
                return False
            return not (self.first or self.odd or self.keyed or (self.attributes and not ignores_attributes))
        finally:
            self.forget()

    def can_assign(self, dict constants not None, Outline outline not None, value, dict fields not None):
        if constants and id_of(value) in constants:
            return False
        for each in fields.values():
            if each is value:
                return False
        self.begin(NO_STEPS)
        try:
            self.look(outline, value, False)
            if self.is_unchecked or self.has_findings():
                return False
            if constants:
                for key in self.first:
                    if key in constants:
                        return False
            return True
        finally:
            self.forget()

    def has_scalars(self, Outline outline not None, tuple path not None, value, list attributes not None):
        return self.has_slice(outline, path, value, attributes, 0, len(attributes))

    def strike_derived(
        self, Outline outline not None, list copies not None, list places not None, list attributes not None,
        bytearray are_left not None
    ):
        cdef Py_ssize_t number, at, start, stop
        cdef list others = []
        for number in range(len(copies)):
            start, stop = places[3 * number + 1], places[3 * number + 2]
            if self.has_slice(outline, <tuple?>places[3 * number], copies[number], attributes, start, stop):
                for at in range(start, stop):
                    are_left[at] = 0
            else:
                others.append(number)
        return others

    cdef bint has_slice(
        self, Outline outline, tuple path, value, list attributes, Py_ssize_t start, Py_ssize_t stop
    ) except -1:
        """Does what `has_scalars` does, for a slice of `attributes`."""
        cdef Py_ssize_t at
        cdef tuple own, other
        self.begin(path)
        self.in_deriving = outline.derives  # nobody needs `deriving`
        try:
            self.look(outline, value, False)
            if self.has_objects or len(self.attributes) != stop - start:
                return False
            for at in range(start, stop):
                own, other = self.attributes[at - start], attributes[at]
                if not (is_equal(own[0], other[0]) and is_equal(own[1], other[1]) and is_same_scalar(own[2], other[2])):
                    return False
            return True
        finally:
            self.forget()

    cdef tuple path(self):
        cdef Py_ssize_t at, count = len(self.start)
        if not self.depth:
            return self.start
        cdef tuple path = PyTuple_New(count + self.depth)
        for at in range(count + self.depth):
            if at < count:
                step = self.start[at]
            elif self.steps[at - count] != NULL:
                step = <object>self.steps[at - count]
            elif self.numbers[at - count] >= 0:
                step = self.numbers[at - count]
            else:
                step = untracked((~self.numbers[at - count],))
            Py_INCREF(step)
            PyTuple_SET_ITEM(path, at, step)
        return untracked(path)

    cdef inline bint look_at(self, Outline outline, value, PyObject* step, Py_ssize_t number) except -1:
        """Takes a part. The caller must hold it in exactly one variable, or sharing would go unnoticed."""
        cdef bint found
        if outline.kind == SINGLE and type(value) is outline.cls:
            return not self.is_exact(outline, value)
        self.steps[self.depth] = step
        self.numbers[self.depth] = number
        self.depth += 1
        found = self.look(outline, value, Py_REFCNT(<PyObject*>value) > ALONE)
        self.depth -= 1
        return found

    cdef bint look(self, Outline outline, value, bint is_held) except -1:
        cdef bint found
        cdef Py_ssize_t count
        if outline.kind == OPTIONAL:
            return value is not None and self.look(<Outline?>outline.item, value, is_held)
        if outline.kind == UNION:
            chosen = outline.by_class.get(type(value))
            if chosen is None:
                chosen = outline.choose(value)
            return self.note_odd(outline, value) if chosen is None else self.look(<Outline?>chosen, value, is_held)
        if outline.kind < CLOSED:
            return False if self.is_exact(outline, value) else self.note_odd(outline, value)
        is_held = is_held or self.in_split > 0
        if is_held and self.in_key:
            return self.look_into_key(outline, value)
        if self.splits_immutable and is_held and not outline.is_mutable:
            self.in_split += 1
            found = self.look_into(outline, value)
            self.in_split -= 1
            return found
        if not is_held or outline.cls is frozenset:
            return self.look_into(outline, value)
        key = id_of(value)
        path = self.path()
        count = len(self.first)
        first = self.first.setdefault(key, path)
        if len(self.first) == count:
            self.shared.append(untracked((path, first)))
            return True
        found = self.look_into(outline, value)
        if not found:
            del self.first[key]
        return found

    cdef bint look_into_key(self, Outline outline, value) except -1:
        key = id_of(value)
        if key in self.in_keys:
            self.is_unchecked = True
            return True
        self.in_keys.add(key)
        if self.look_into(outline, value):
            return True
        self.in_keys.remove(key)
        return False

    cdef inline bint is_exact(self, Outline outline, value) except -1:
        cdef int overflow = 0
        if outline.kind == CHOICE:
            return (value if type(value) is str else id_of(value)) in outline.accepted
        if type(value) is int:
            PyLong_AsLongLongAndOverflow(value, &overflow)
            self.is_unchecked |= overflow != 0
        if type(value) is outline.cls:
            return outline.kind == SINGLE or value.tzinfo is None or has_usual_zone(value)
        return type(value) in outline.accepted

    cdef bint note_odd(self, Outline outline, value) except -1:
        self.odd.append(untracked((self.path(), outline, value)))
        return False

    cdef bint look_into(self, Outline outline, value) except -1:
        cdef int kind = outline.kind
        cdef Py_ssize_t at, depth = len(self.start) + self.depth
        cdef bint found = outline.is_mutable
        self.is_unchecked |= kind == CLOSED or depth > SAFE_DEPTH
        if self.stops_early and (self.has_stopped or depth > SAFE_DEPTH or self.shared):
            self.has_stopped = True
            return True
        if self.opened:
            self.opened += 1
            self.is_deep |= depth >= SWOLLEN_HEIGHT
            if self.is_deep and self.opened > SWOLLEN_PARTS:
                self.has_stopped = True
                return True
        if depth > MAX_DEPTH:
            return self.note_odd(outline, value)
        self.seen += 1
        if self.seen % VALUES_IN_A_ROW == 0:
            give_way()
        if type(value) is not outline.cls and type(value) not in outline.accepted:
            self.note_odd(outline, value)
            if kind == DICT and isinstance(value, _shapes.DictLike):
                value = dict(value.items())
                self.copies.append(value)
            if kind == RECORD or not isinstance(value, outline.cls):
                return True
        if kind == RECORD:
            return self.look_into_record(outline, value)
        if kind == ITEMS:
            found |= self.look_into_items(outline, value)
        elif kind == FIXED:
            if len(value) != len(outline.parts):
                return self.note_odd(outline, value)
            for at in range(len(outline.parts)):
                item = value[at]
                found |= self.look_at(<Outline?>outline.parts[at], item, NULL, at)
        elif kind == SET:
            found |= self.look_at_keys(outline, <Outline?>outline.item, value)
        elif kind == DICT:
            self.look_at_keys(outline, <Outline?>outline.key, value)
            self.look_into_dict(outline, value)
        elif kind == KEYED:
            self.look_into_keyed(outline, value)
        return found

    cdef inline list ranges_of(self, Outline outline, container):
        """Returns None if all items are in doubt."""
        found = None if self.ranges is None else self.ranges.get(id_of(container))
        return <list?>found[2] if found is not None and found[1] is outline.shape else None

    cdef bint look_into_items(self, Outline outline, items) except -1:
        cdef Outline inner = <Outline?>outline.item
        cdef list ranges = self.ranges_of(outline, items)
        cdef Py_ssize_t start, stop, left_out, at = 0
        cdef bint found = False
        if ranges is None:
            for item in items:
                found |= self.look_at(inner, item, NULL, at)
                at += 1
            return found
        for start, stop, left_out in ranges:
            for at in range(start, stop):
                item = items[at]
                found |= self.look_at(inner, item, NULL, at - left_out)
        return found

    cdef bint look_into_ranges(self, Outline inner, dict items, list ranges, bint takes_keys) except -1:
        """Looks at the keys, or else at the values, of the items that may have details."""
        cdef Py_ssize_t start, stop, left_out, at = 0, place = 0
        cdef PyObject* next_key
        cdef PyObject* next_item
        cdef bint found = False
        for start, stop, left_out in ranges:
            while at < stop and PyDict_Next(items, &place, &next_key, &next_item):
                if at >= start and takes_keys:
                    key = <object>next_key
                    found |= self.look_at(inner, key, NULL, 0)
                elif at >= start:
                    key, item = <object>next_key, <object>next_item
                    found |= self.look_at_pair(inner, key, item, at - left_out)
                at += 1
        return found

    cdef inline int look_at_pair(self, Outline inner, key, item, Py_ssize_t at) except -1:
        return self.look_at(inner, item, <PyObject*>key if type(key) is str or type(key) is int else NULL, ~at)

    cdef int look_into_dict(self, Outline outline, items) except -1:
        cdef Outline inner = <Outline?>outline.item
        cdef list ranges = self.ranges_of(outline, items) if type(items) is dict else None
        cdef Py_ssize_t at = 0
        if ranges is not None:
            self.look_into_ranges(inner, <dict>items, ranges, False)
        elif type(items) is dict:
            for key, item in (<dict>items).items():
                self.look_at_pair(inner, key, item, at)
                at += 1
        else:
            for key in items:
                item = items[key]
                self.look_at_pair(inner, key, item, at)
                at += 1
        return 0

    cdef bint look_at_keys(self, Outline outline, Outline inner, container) except -1:
        cdef Py_ssize_t odd = len(self.odd), attributes = len(self.attributes)
        cdef list ranges = self.ranges_of(outline, container) if type(container) is dict else None
        cdef bint found = False
        self.in_key += 1
        if ranges is not None:
            found = self.look_into_ranges(inner, <dict>container, ranges, True)
        else:
            for key in container:
                found |= self.look_at(inner, key, NULL, 0)
        self.in_key -= 1
        if not self.in_key and (found or len(self.odd) != odd or len(self.attributes) != attributes):
            del self.odd[odd:]
            del self.attributes[attributes:]
            self.keyed.append((self.path(), outline, container))
        return found

    cdef int look_into_keyed(self, Outline outline, items) except -1:
        cdef Py_ssize_t at, present = 0
        cdef bint lacks = False
        for name in outline.names:
            if name in items:
                present += 1
            elif name not in outline.accepted:
                lacks = True
        if lacks or present != len(items):
            self.note_odd(outline, items)
        for at in range(len(outline.names)):
            name = outline.names[at]
            item = items.get(name, ABSENT)
            if item is not ABSENT:
                self.look_at(<Outline?>outline.parts[at], item, <PyObject*>name, 0)
        return 0

    cdef bint look_into_record(self, Outline outline, record) except -1:
        cdef Py_ssize_t at, start = len(self.attributes)
        cdef bint found = outline.is_mutable
        cdef dict own = fuller_dict(record, outline.count)
        self.in_deriving += outline.derives
        for at in range(len(outline.parts)):
            name = outline.names[at]
            item = read_field(record, own, outline.reads[at])
            found |= self.look_at(<Outline?>outline.parts[at], item, <PyObject*>name, 0)
        if not (self.in_key and self.in_deriving):
            self.note_attributes(outline, record, own)
        self.in_deriving -= outline.derives
        if outline.derives and not self.in_deriving and len(self.attributes) > start:
            last = <tuple>self.attributes[len(self.attributes) - 1]
            path = last[0] if len(<tuple>last[0]) == len(self.start) + self.depth else self.path()
            records, places = <tuple?>(self.deriving.get(outline) or self.deriving.setdefault(outline, ([], [])))
            (<list?>records).append(record)
            (<list?>places).append(path)
            (<list>places).append(start)
            (<list>places).append(len(self.attributes))
        return found

    cdef inline int note_attributes(self, Outline outline, record, dict own) except -1:
        cdef Py_ssize_t at, start = len(self.attributes)
        if outline.attributes is not None:
            for name, value in (<dict?>outline.attributes(record)).items():
                self.attributes.append(untracked((self.path(), name, value, record)))
                self.has_objects |= type(value) not in SCALARS
        elif outline.usual is not None and (outline.count < 0 or own is not None):
            path = None
            at = 0
            for name, value in (<dict?>record.__dict__ if own is None else own).items():
                if at < len(outline.reads) and name is outline.reads[at]:
                    at += 1
                elif is_public(name, outline.usual):
                    if path is None:
                        path = self.path()
                    self.attributes.insert(self.place_of(name, start), untracked((path, name, value, record)))
                    self.has_objects |= type(value) not in SCALARS
        return 0

    cdef inline Py_ssize_t place_of(self, name, Py_ssize_t start) except -1:
        """Returns the index that keeps the attributes from `start` on in the order of their names."""
        cdef Py_ssize_t middle, stop = len(self.attributes)
        while start < stop:
            middle = (start + stop) // 2
            if name < (<tuple?>self.attributes[middle])[1]:
                stop = middle
            else:
                start = middle + 1
        return start


include "include/survey.pxi"
