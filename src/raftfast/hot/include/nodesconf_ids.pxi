# The ids in a file. Each has one str, which all records share, and the number of its own line.
#
# Included by nodesconf_c.pyx. The code here is plain C. It replaces the dict of `ConfReader` while all node lines are
# usual, which saves hashing a str and creating an int for each line. If it can't handle a line it says so, and the dict
# of `ConfReader` takes over from there.

cdef enum:
    MIN_PLACES = 64
    MAX_INITIAL_PLACES = 1 << 16
    USUAL_LINE_BYTES = 192
    MAX_STEPS = 64  # steps of one search: limits the cost if ids were chosen to collide

cdef struct Id:
    PyObject *text  # an owned reference; NULL if the place is free
    Py_ssize_t lineno  # 0 until the id's own line is read

cdef struct Ids:
    Id *places  # NULL, or `size` places, of which at most half are taken
    size_t size  # 0, or a power of two and more than count
    size_t count
    size_t absent  # ids without a line of their own


cdef inline size_t id_hash(const unsigned char *at) noexcept nogil:
    """Hashes the first and last eight bytes of an id. Ids are random, and those made up for tests usually differ there.
    """
    cdef uint64_t first, last
    memcpy(&first, at, 8)
    memcpy(&last, at + ID_BYTES - 8, 8)
    first = (first * <uint64_t>0x9E3779B97F4A7C15U) ^ (last * <uint64_t>0xC2B2AE3D27D4EB4FU)
    return first ^ first >> 32


cdef inline Id *id_search(Ids *ids, const unsigned char *at) noexcept:
    """Returns the id's place, or the free place for it. Returns NULL if the search would take too long."""
    cdef size_t place = id_hash(at)
    cdef Id *found
    cdef int step
    for step in range(MAX_STEPS):
        found = &ids.places[(place + step) & (ids.size - 1)]
        if found.text == NULL or memcmp(PyUnicode_DATA(found.text), at, ID_BYTES) == 0:
            return found
    return NULL


cdef bint ids_grow(Ids *ids, size_t size) noexcept:
    """Grows the table to `size` places, a power of two. Returns False if it can't; nothing has changed then."""
    cdef Ids grown
    cdef Id *place
    cdef size_t i
    grown = ids[0]
    grown.size = size
    grown.places = <Id *>PyMem_Calloc(size, sizeof(Id))
    if grown.places == NULL:
        return False
    for i in range(ids.size):
        if ids.places[i].text != NULL:
            place = id_search(&grown, <const unsigned char *>PyUnicode_DATA(ids.places[i].text))
            if place == NULL:
                PyMem_Free(grown.places)
                return False
            place[0] = ids.places[i]
    PyMem_Free(ids.places)
    ids[0] = grown
    return True


cdef bint ids_begin(Ids *ids, size_t file_bytes) noexcept:
    """Makes room for about as many nodes as a file of this size can have."""
    cdef size_t size = MIN_PLACES
    while size < MAX_INITIAL_PLACES and size < file_bytes // (USUAL_LINE_BYTES // 2):
        size *= 2
    return ids_grow(ids, size)


cdef inline bint ids_reserve(Ids *ids) noexcept:
    """Makes room for the two ids that a line can add. Returns False if it can't."""
    # Can't overflow: the sizes are those of memory in use.
    return (ids.count + 2) * 2 <= ids.size or ids_grow(ids, ids.size * 2)


cdef inline int id_put(Ids *ids, Id *place, const unsigned char *at) except -1:
    """Creates the str of an id that has no line yet, if the place is free."""
    cdef Cursor run
    if place.text == NULL:
        run.at = at
        run.end = at + ID_BYTES
        place.text = new_text(run)
        place.lineno = 0
        ids.count += 1
        ids.absent += 1
    return 0


cdef void ids_free(Ids *ids) noexcept:
    cdef size_t i
    for i in range(ids.size):
        Py_XDECREF(ids.places[i].text)
    PyMem_Free(ids.places)
    ids.places = NULL
    ids.size = ids.count = ids.absent = 0
