# The iterator of the keys in a command, a part of rows_c.pyx. It acts as that of a dict does.
#
# Ownership. An iterator holds its index and its present page, which may have left the index meanwhile. It keeps no
# pointer into either.
#
# Overflow. Any code may run between two steps. So each step checks the cell against the page's `length` and against the
# expected place, and seeks again if it has moved.

@cython.internal
cdef class KeyIterator:
    cdef Index index
    """None after the last key."""
    cdef Py_ssize_t count, left
    """The keys of the index when the loop began, and those that are still to come."""
    cdef uint64_t cuts
    cdef int step
    cdef Page page
    cdef int place, at
    """The next place in the page, and the cell in which it was last seen."""

    def __iter__(self):
        return self

    def __next__(self):
        if self.index is None:
            raise StopIteration
        if self.index.count != self.count:
            self.count = -1
            raise RuntimeError("dictionary changed size during iteration")
        if self.cuts != self.index.cuts or not self.is_at_key():
            held = self.page  # freeing a page can run finalizers, which must wait until the key is taken
            if not (self.seek() if self.cuts == self.index.cuts else self.seek_by_count()):
                self.index = self.page = None
                raise StopIteration
        if self.step > 0 and not self.left:
            self.index = self.page = None
            raise RuntimeError("dictionary keys changed during iteration")
        self.page.expect(self.at + self.step * PREFETCHED_ROWS)
        key = self.page.key(self.at)
        self.left -= 1
        self.at += self.step
        self.place += self.step
        return key

    cdef inline bint is_at_key(self) noexcept:
        if not (0 <= self.at < self.page.length and self.page.number >= self.index.first_number):
            return False
        return self.page.cells[self.at].place == self.place and self.page.cells[self.at].size != GONE

    cdef inline bint seek(self) except -1:
        """Goes to the next key. Returns False if there is none."""
        cdef Py_ssize_t position
        cdef int at = self.at
        cdef Page page = self.page
        if not (0 <= at - self.step < page.length and page.cells[at - self.step].place == self.place - self.step):
            at = page.first_from(self.place) if self.step > 0 else page.first_from(self.place + 1) - 1
        while True:
            while 0 <= at < page.length and page.number >= self.index.first_number:
                if page.cells[at].size != GONE:
                    self.page, self.at, self.place = page, at, page.cells[at].place
                    return True
                at += self.step
            position = self.index.position_of(page.number + (self.step > 0)) - (self.step < 0)
            if not 0 <= position < len(self.index.pages):
                return False
            page = self.index.pages[position]
            at = 0 if self.step > 0 else page.length - 1

    cdef bint seek_by_count(self) except -1:
        """Goes to the key from which `left` keys remain. Returns False if there is none.

        After `popitem` and `clear`, a dict gives the positions of the removed keys to new ones, and its loop goes on.
        """
        cdef Py_ssize_t before = self.count - self.left if self.step > 0 else self.left - 1
        cdef Page page
        cdef int at
        self.cuts = self.index.cuts
        for page in self.index.pages:
            if 0 <= before < page.count:
                for at in range(page.length):
                    before -= page.cells[at].size != GONE
                    if before < 0:
                        self.page, self.at, self.place = page, at, page.cells[at].place
                        return True
            before -= page.count
        return False

    def __length_hint__(self):
        return self.left if self.index is not None and self.index.count == self.count else 0

    def __reduce__(self):
        cdef KeyIterator rest = KeyIterator.__new__(KeyIterator)
        rest.index, rest.count, rest.left, rest.step = self.index, self.count, self.left, self.step
        rest.cuts, rest.page, rest.place, rest.at = self.cuts, self.page, self.place, self.at
        return iter, (list(rest),)


@cython.internal
cdef class ReverseKeyIterator(KeyIterator):
    pass


# The text of an error may name the type. It is the result of a command, which must be the same on all members.
(<PyTypeObject*>KeyIterator).tp_name = "dict_keyiterator"
(<PyTypeObject*>ReverseKeyIterator).tp_name = "dict_reversekeyiterator"

cdef Page NO_PAGE = Page.__new__(Page)
NO_PAGE.number = -1  # in front of all others


cdef KeyIterator keys_in(Index index, int step):
    cdef KeyIterator keys
    keys = KeyIterator.__new__(KeyIterator) if step > 0 else ReverseKeyIterator.__new__(ReverseKeyIterator)
    keys.page, keys.cuts = NO_PAGE, index.cuts
    if index.pages:
        keys.page = index.pages[0 if step > 0 else -1]
        keys.at = 0 if step > 0 else keys.page.length - 1
        keys.place = keys.page.cells[keys.at].place
    keys.index, keys.count, keys.left, keys.step = index, index.count, index.count, step
    return keys
