# The items of a large table in pages, which a snapshot shares with the table. A part of dispatch_c.pyx.
#
# Copying a million references out of a dict would block the event loop for 30 ms or more. A list of pages is copied in
# microseconds, and the first change to a shared page copies only that page.

cdef extern from "Python.h":
    void PyObject_GC_UnTrack(void *value) noexcept

cdef enum:
    PAGE_ITEMS = 256
    MIN_PAGED_ITEMS = 2048  # a smaller table is copied quickly, and there may be one for each user
    MAX_SLOTS_PER_ITEM = 3  # with more empty slots, the pages are made again, which is quicker than a resize of the dict


cdef inline list untracked(list page):
    """The garbage collector would visit each item of a page, although none can be part of a cycle."""
    PyObject_GC_UnTrack(<void *>page)
    return page


@cython.final
@cython.internal
cdef class Pages:
    """Invariant: the slots have the items of the table in its order, and None in place of each that was removed."""

    cdef list pages
    cdef bytearray is_shared
    cdef Py_ssize_t slots

    def __cinit__(self, table):
        self.pages = []
        self.is_shared = bytearray()
        for item in table.values():
            self.append(<Item?>item)

    cdef int append(self, Item item) except -1:
        if self.slots % PAGE_ITEMS == 0:
            self.is_shared.append(False)
            self.pages.append(untracked([None] * PAGE_ITEMS))
        item.slot = self.slots
        self.slots += 1
        return self.set(item.slot, item)

    @cython.boundscheck(True)
    cdef int set(self, Py_ssize_t slot, Item item) except -1:
        cdef Py_ssize_t number = slot // PAGE_ITEMS
        if self.is_shared[number]:
            self.pages[number] = untracked((<list>self.pages[number])[:])
            self.is_shared[number] = False
        (<list>self.pages[number])[slot % PAGE_ITEMS] = item
        return 0

    cdef list share(self):
        """Returns the pages, which never change from now on."""
        cdef list pages = self.pages.copy()  # Cython's slice is not safe if another thread adds a page meanwhile
        memset(<char*>self.is_shared, True, len(self.is_shared))
        return pages
