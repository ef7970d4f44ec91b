# Keeps the entries of one index in order, a part of entries_c.pyx.
#
# The entries lie in *chunks*, and are no objects. A chunk has a piece, and is changed in place unless the result of
# `pieces` still refers to it. No entry of a chunk is below its *bound*, or above that of the next chunk.
#
# Ownership. A chunk owns its data, and a `SortedEntries` owns its counts and sums.
#
# Foreign code. No method runs any while it works, or creates a container that could start the collector. So each is
# atomic for other threads.
#
# Overflow. A chunk is empty or ends with a zero byte, so each search in it ends. There is always one chunk, and a bound
# and a count for each. A dict has at most two billion keys, so all sums fit 32 bits.
#
# Failure. A MemoryError leaves an entry added or missing, and all others as they were.

cdef enum:
    MAX_CHUNK_BYTES = CHUNK_BYTES * 3 // 2
    MIN_CHUNK_BYTES = CHUNK_BYTES // 4
    ROOM_STEP = 128
    GROUP_CHUNKS = 128


cdef void* resized(void* data, size_t size) except NULL:
    """A MemoryError leaves the data as they were."""
    if (data := PyMem_RawRealloc(data, size)) == NULL:
        raise MemoryError
    return data


cdef inline uint32_t total(const uint32_t* numbers, Py_ssize_t start, Py_ssize_t stop) noexcept:
    cdef uint32_t found = 0
    cdef Py_ssize_t at
    for at in range(start, stop):
        found += numbers[at]
    return found


cdef inline uint32_t count_entries(const char* data, Py_ssize_t size) noexcept:
    cdef Py_ssize_t block, at
    cdef uint32_t count = 0
    cdef uint8_t some  # a narrow counter lets the compiler test 16 bytes at once
    for block in range(0, size, 240):
        some = 0
        for at in range(block, min(block + 240, size)):
            some += data[at] == 0
        count += some
    return count


@cython.final
@cython.internal
cdef class Chunk:
    cdef char* data
    cdef Py_ssize_t size, room

    def __dealloc__(self):
        PyMem_RawFree(self.data)

    cdef int set_room(self, Py_ssize_t size) except -1:
        """Leaves at least one byte more than `size`, so that the data are never NULL."""
        cdef Py_ssize_t room = (size // ROOM_STEP + 1) * ROOM_STEP
        self.data = <char*>resized(self.data, room)
        self.room = room
        return 0

    cdef int insert(self, Py_ssize_t offset, const char* data, Py_ssize_t size) except -1:
        if self.size + size >= self.room:
            self.set_room(self.size + size)
        memmove(self.data + offset + size, self.data + offset, self.size - offset)
        memcpy(self.data + offset, data, size)
        self.size += size
        return 0

    cdef int cut(self, Py_ssize_t offset, Py_ssize_t size) except -1:
        """Removes bytes, even if it raises."""
        memmove(self.data + offset, self.data + offset + size, self.size - offset - size)
        self.size -= size
        return self.set_room(self.size) if self.room > self.size + 2 * ROOM_STEP else 0

    cdef inline Py_ssize_t start_of(self, Py_ssize_t offset) noexcept:
        """Returns the offset of the entry that has a byte."""
        cdef const char* found = <const char*>memrchr(self.data, 0, offset)
        return 0 if found == NULL else found + 1 - self.data

    cdef inline Py_ssize_t next_after(self, Py_ssize_t offset) noexcept:
        return offset + strlen(self.data + offset) + 1

    cdef Py_ssize_t seek(self, const char* bound) noexcept:
        """Returns the offset of the first entry that is not below a bound, or the size."""
        cdef Py_ssize_t start, low = 0, high = self.size
        for start in range(0, min(self.size, MAX_CHUNK_BYTES), 64):  # the misses of the cache then overlap
            __builtin_prefetch(self.data + start)
        while low < high:
            start = self.start_of((low + high) // 2)
            if strcmp(self.data + start, bound) < 0:
                low = self.next_after(start)
            else:
                high = start
        return low

    cdef Py_ssize_t offset_of(self, Py_ssize_t position) noexcept:
        """Returns the offset behind so many entries, or the size."""
        cdef Py_ssize_t offset = 0
        while position > 0 and offset < self.size:
            offset, position = self.next_after(offset), position - 1
        return offset


cdef Chunk chunk_of(const char* data, Py_ssize_t size):
    cdef Chunk chunk = Chunk.__new__(Chunk)
    chunk.insert(0, data, size)
    return chunk


def _pieces_of(list chunks, Py_ssize_t skipped, Py_ssize_t taken):
    """Skips entries of the first chunk, and takes only some of the last one."""
    cdef Chunk chunk
    cdef Py_ssize_t at, start, end
    for at in range(len(chunks)):
        chunk, chunks[at] = <Chunk?>chunks[at], None  # a command need not copy the chunks that have been read
        start = chunk.offset_of(skipped) if at == 0 else 0
        end = chunk.offset_of(taken) if at == len(chunks) - 1 else chunk.size
        if start < end:
            yield chunk.data[start:end]


@cython.final
@cython.no_gc
cdef class SortedEntries:
    cdef list chunks, bounds
    cdef list spares
    """Empty chunks for splits. glibc keeps a resized block in its arena, so the thread of the commands reuses the
    memory that the restoring thread got. A new block could not, and the index would come to take its size twice."""
    cdef uint32_t* counts
    """The number of entries in each chunk."""
    cdef uint32_t* sums
    """The number of entries in each group of chunks."""
    cdef Py_ssize_t room

    def __cinit__(self):
        self.chunks, self.bounds, self.spares = [], [], []
        self.add_chunk(0, chunk_of(b"", 0), b"")

    def __dealloc__(self):
        PyMem_RawFree(self.counts)
        PyMem_RawFree(self.sums)

    cdef inline Chunk chunk(self, Py_ssize_t at):
        return <Chunk>PyList_GET_ITEM(self.chunks, at)

    cdef Chunk own_chunk(self, Py_ssize_t at):
        """Returns a chunk that no reader has. The caller must have no reference to it yet."""
        if Py_REFCNT(PyList_GET_ITEM(self.chunks, at)) > 1:
            self.chunks[at] = chunk_of(self.chunk(at).data, self.chunk(at).size)
        return self.chunk(at)

    cdef int add_chunk(self, Py_ssize_t at, Chunk chunk, bytes bound) except -1:
        cdef Py_ssize_t length = len(self.chunks)
        if length == self.room:
            self.counts = <uint32_t*>resized(self.counts, (2 * length + 1) * sizeof(uint32_t))
            self.sums = <uint32_t*>resized(self.sums, (2 * length // GROUP_CHUNKS + 1) * sizeof(uint32_t))
            self.room = 2 * length + 1
        self.bounds.insert(at, bound)
        try:
            self.chunks.insert(at, chunk)
        except MemoryError:
            del self.bounds[at]
            raise
        memmove(self.counts + at + 1, self.counts + at, (length - at) * sizeof(uint32_t))
        self.counts[at] = count_entries(chunk.data, chunk.size)
        self.sum_from(at)
        return 0

    cdef void sum_from(self, Py_ssize_t at) noexcept:
        """Call it after the counts from this chunk on have moved."""
        cdef Py_ssize_t group, length = len(self.chunks)
        for group in range(at // GROUP_CHUNKS, (length - 1) // GROUP_CHUNKS + 1):
            self.sums[group] = total(self.counts, group * GROUP_CHUNKS, min((group + 1) * GROUP_CHUNKS, length))

    cdef inline void count(self, Py_ssize_t at, int64_t more) noexcept:
        self.counts[at] += more
        self.sums[at // GROUP_CHUNKS] += more

    cdef Py_ssize_t find(self, const char* bound) noexcept:
        """Returns the last chunk whose bound is below this one, or the first chunk."""
        cdef Py_ssize_t middle, low = 1, high = len(self.bounds)
        while low < high:
            middle = (low + high) // 2
            if strcmp(PyBytes_AS_STRING(<object>PyList_GET_ITEM(self.bounds, middle)), bound) < 0:
                low = middle + 1
            else:
                high = middle
        return low - 1

    cdef int split(self, Py_ssize_t at) except -1:
        cdef Chunk new, chunk = self.own_chunk(at)
        cdef Py_ssize_t middle = chunk.start_of(chunk.size // 2) or chunk.next_after(0)
        if middle < chunk.size:
            new = self.spares.pop() if self.spares else Chunk.__new__(Chunk)
            new.insert(0, chunk.data + middle, chunk.size - middle)
            self.add_chunk(at + 1, new, <bytes>new.data)
            self.count(at, -<int64_t>self.counts[at + 1])
            chunk.cut(middle, chunk.size - middle)
        return 0

    cdef int merge(self, Py_ssize_t at) except -1:
        """Joins a chunk to the one in front of it, if one is empty or both fit into one."""
        cdef Py_ssize_t before = self.chunk(at - 1).size, size = self.chunk(at).size
        if before and size and before + size > MAX_CHUNK_BYTES:
            return 0
        self.own_chunk(at - 1).insert(before, self.chunk(at).data, size)
        self.counts[at - 1] += self.counts[at]
        memmove(self.counts + at, self.counts + at + 1, (len(self.chunks) - at - 1) * sizeof(uint32_t))
        cdef Chunk old = self.chunk(at)
        del self.bounds[at], self.chunks[at]
        self.sum_from(at - 1)
        return self.keep_spare(old) if Py_REFCNT(<PyObject*>old) == 1 else 0

    cdef int keep_spare(self, Chunk chunk) except -1:
        """Takes a chunk that no reader has."""
        chunk.size = chunk.room = 0
        chunk.data = <char*>resized(chunk.data, 1)
        self.spares.append(chunk)
        return 0

    cdef Py_ssize_t locate(self, Py_ssize_t* position) noexcept:
        """Returns the chunk that has a position, or the last one. Makes the position relative to that chunk."""
        cdef Py_ssize_t at = 0, last = len(self.chunks) - 1
        while at + GROUP_CHUNKS <= last and self.sums[at // GROUP_CHUNKS] <= position[0]:
            position[0] -= self.sums[at // GROUP_CHUNKS]
            at += GROUP_CHUNKS
        while at < last and self.counts[at] <= position[0]:
            position[0] -= self.counts[at]
            at += 1
        return at

    def append(self, bytes piece not None):
        if not piece.endswith(b"\0"):
            raise ValueError("a piece must end with a zero byte")
        self.add_chunk(len(self.chunks), chunk_of(piece, len(piece)), <bytes><char*>piece)
        if not self.counts[0]:
            self.merge(1)
        self.keep_spare(Chunk.__new__(Chunk))

    def add(self, bytes entry not None):
        cdef Py_ssize_t at = self.find(entry)
        cdef Chunk chunk = self.own_chunk(at)
        chunk.insert(chunk.seek(entry), entry, strlen(entry) + 1)
        self.count(at, 1)
        if chunk.size > MAX_CHUNK_BYTES:
            chunk = None
            self.split(at)

    def discard(self, bytes entry not None):
        cdef Py_ssize_t offset, at = self.find(entry)
        while (offset := self.chunk(at).seek(entry)) == self.chunk(at).size:  # it may be the bound of a later chunk
            if (at := at + 1) == len(self.chunks):
                return False
        if strcmp(self.chunk(at).data + offset, entry):
            return False
        cdef Chunk chunk = self.own_chunk(at)
        self.count(at, -1)
        chunk.cut(offset, strlen(entry) + 1)
        if chunk.size < MIN_CHUNK_BYTES and len(self.chunks) > 1:
            chunk = None
            self.merge(max(at, 1))
        return True

    def rank(self, bytes bound not None):
        cdef Py_ssize_t at = self.find(bound), group = at // GROUP_CHUNKS
        cdef Chunk chunk = self.chunk(at)
        cdef uint32_t before = total(self.sums, 0, group) + total(self.counts, group * GROUP_CHUNKS, at)
        return before + count_entries(chunk.data, chunk.seek(bound))

    def pieces(self, Py_ssize_t start, Py_ssize_t stop):
        cdef list chunks = []  # first, because it may start the collector
        cdef Py_ssize_t at, first, last
        if 0 <= start < stop:
            first, last = self.locate(&start), self.locate(&stop)
            for at in range(first, last + 1):
                chunks.append(self.chunk(at))
        return _pieces_of(chunks, start, stop)
