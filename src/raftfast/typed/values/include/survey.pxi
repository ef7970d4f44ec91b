# `Survey`, a part of walk_c.pyx. It remembers only the values that have a second reference.

cdef enum:
    ENDLESS = -1
    TOO_DEEP = -2

cdef long long MAX_PARTS = _kinds.MAX_PARTS
cdef long long SWOLLEN_PARTS = _kinds.SWOLLEN_PARTS
cdef long long GROWTH_BETWEEN_TESTS = _kinds.GROWTH_BETWEEN_TESTS
cdef int SWOLLEN_HEIGHT = _kinds.SWOLLEN_HEIGHT

cdef struct Measure:
    long long count
    long long tested
    int height
    bint has_held


@cython.final
cdef class Survey:
    cdef object parts_of, is_swollen
    cdef bint asks_always
    cdef dict kinds, known
    cdef unsigned int seen

    def __cinit__(self, parts_of, is_swollen, bint asks_always):
        self.parts_of = parts_of
        self.is_swollen = is_swollen
        self.asks_always = asks_always
        self.kinds, self.known = {}, {}

    def is_endless(self, value):
        cdef Measure total = Measure(0, 0, 0, False)
        return not self.add(&total, value, MAX_DEPTH)

    cdef inline bint add(self, Measure* total, value, int depth) except -1:
        """Adds a part, which the caller holds in one variable. Returns False if `total` has the reason instead."""
        cls = type(value)
        if cls is str or cls is int or cls is float or cls is bool or value is None:
            return True
        return self.add_other(total, value, depth)

    cdef bint add_other(self, Measure* total, value, int depth) except -1:
        cdef Measure own = Measure(1, 0, 0, False)
        cdef bint is_held = Py_REFCNT(<PyObject*>value) > ALONE
        names = True if type(value) is list or type(value) is dict else self.kinds.get(type(value))
        if names is None:
            names = self.kinds[type(value)] = self.parts_of(type(value))
        if names is False or (names is True and not len(value)):
            return True
        found = self.known.get(id_of(value)) if is_held else None
        if found is not None:
            _, own.count, own.height, own.tested = <tuple>found
        elif not depth:
            own.count = TOO_DEEP
        elif is_held:
            self.known[id_of(value)] = value, ENDLESS, 0, 0
            self.measure(&own, value, names, depth - 1)
            if own.count == TOO_DEEP:
                del self.known[id_of(value)]
            else:
                self.known[id_of(value)] = value, own.count, own.height, own.tested
        else:
            self.measure(&own, value, names, depth - 1)
        if own.count < 0:
            total.count = own.count
            return False
        total.count = min(total.count + own.count, MAX_PARTS + 1)
        total.has_held |= is_held or own.has_held
        total.height = max(total.height, own.height)
        total.tested = max(total.tested, own.tested)
        return True

    cdef int measure(self, Measure* own, value, names, int depth) except -1:
        self.seen += 1
        if self.seen % VALUES_IN_A_ROW == 0:
            give_way()
        if names is not True:
            for name in <tuple?>names:
                item = getattr(value, name, None)
                if not self.add(own, item, depth):
                    return 0
        elif type(value) is list:
            for item in <list>value:
                if not self.add(own, item, depth):
                    return 0
        elif type(value) is dict:
            for key, item in (<dict>value).items():
                if not (self.add(own, key, depth) and self.add(own, item, depth)):
                    return 0
        elif isinstance(value, (dict, frozendict)):
            for key, item in value.items():
                if not (self.add(own, key, depth) and self.add(own, item, depth)):
                    return 0
        else:
            for item in value:
                if not self.add(own, item, depth):
                    return 0
        if own.height >= MAX_DEPTH or own.count > MAX_PARTS:
            own.count = ENDLESS
        elif own.height >= SWOLLEN_HEIGHT and own.count > max(SWOLLEN_PARTS, GROWTH_BETWEEN_TESTS * own.tested):
            own.tested = own.count
            if (own.has_held or self.asks_always) and self.is_swollen(value, own.count):
                own.count = ENDLESS
        own.height += 1
        return 0
