# Collects entries and sorts them, a part of entries_c.pyx.
#
# Ownership. An `Output` owns its three blocks. The items point into the entries, which no longer move then. Only
# one thread uses an `Output`, so it may do so without the GIL.
#
# Overflow. `reserve` leaves room for one word behind the last entry, because `load_words` reads whole words. It reads
# at a greater depth only if an entry has not ended before. The counters of `sort` have 32 bits, and a dict has fewer
# keys than that.

cdef enum:
    WORD_BYTES = 8
    FIRST_ROOM = 128
    POPULATED_BYTES = 1 << 18  # a multiple of each size of the kernel's pages
    FEW_ITEMS = 32
    PREFETCHED_ITEMS = 16
    MAX_BYTES_WITH_GIL = 100_000  # getting the GIL back from a busy thread takes 5 ms

cdef uint64_t LOW_BITS = 0x7F7F7F7F7F7F7F7F


cdef struct Item:
    uint64_t word  # bytes of the entry from the depth at which it is being sorted, with zeros behind its end
    Text entry


cdef inline uint64_t word_at(Text text) noexcept nogil:
    cdef uint64_t word = 0
    cdef int each
    for each in range(WORD_BYTES):
        word = word << 8 | text[each]
    cdef uint64_t zeros = ~(((word & LOW_BITS) + LOW_BITS) | word | LOW_BITS)  # the high bit of each zero byte
    return word & ~(~<uint64_t>0 >> __builtin_clzll(zeros)) if zeros else word


cdef void load_words(Item* items, Py_ssize_t count, Py_ssize_t depth) noexcept nogil:
    cdef Py_ssize_t at
    for at in range(min(count, PREFETCHED_ITEMS)):
        __builtin_prefetch(items[at].entry + depth)
    for at in range(count):
        if at + PREFETCHED_ITEMS < count:
            __builtin_prefetch(items[at + PREFETCHED_ITEMS].entry + depth)
        items[at].word = word_at(items[at].entry + depth)


cdef inline bint is_below(Item one, Item other, Py_ssize_t depth) noexcept nogil:
    if one.word != other.word:
        return one.word < other.word
    return strcmp(<char*>one.entry + depth, <char*>other.entry + depth) < 0


cdef void sort_few(Item* items, Py_ssize_t count, Py_ssize_t depth) noexcept nogil:
    cdef Py_ssize_t at, to
    cdef Item item
    for at in range(1, count):
        item, to = items[at], at
        while to and is_below(item, items[to - 1], depth):
            items[to] = items[to - 1]
            to -= 1
        items[to] = item


cdef inline int nibble_of(uint64_t bits) noexcept nogil:
    """Returns the shift of the four bits that begin with the highest one set, or 0."""
    return 60 - __builtin_clzll(bits | 8)


cdef inline int group_of(uint64_t word, int high, int low) noexcept nogil:
    """Equal bits may lie between the nibbles, so one pass sorts two digits of a text."""
    return (word >> high & 15) << 4 | word >> low & 15


cdef void sort(Item* items, Item* spare, Py_ssize_t count, Py_ssize_t depth) noexcept nogil:
    """A radix sort of items whose first `depth` bytes are equal. It divides them by the first two nibbles that differ.

    It calls itself for all groups but the largest, so the calls nest at most log2(count) deep.
    """
    cdef uint32_t ends[256]
    cdef Py_ssize_t at, start, size, most, first
    cdef uint64_t differing
    cdef int high, low, group
    while count > 1:
        differing = 0
        for at in range(count):
            differing |= items[at].word ^ items[0].word
        if not differing:
            if not items[0].word & 255:  # the entries have ended, and are equal
                return
            depth += WORD_BYTES
            load_words(items, count, depth)
            continue
        if count <= FEW_ITEMS:
            sort_few(items, count, depth)
            return
        high = nibble_of(differing)
        low = nibble_of(differing & ((<uint64_t>1 << high) - 1))
        memset(ends, 0, sizeof(ends))
        for at in range(count):
            ends[group_of(items[at].word, high, low)] += 1
        start = most = first = 0
        for group in range(256):
            size, ends[group] = ends[group], start  # the group grows from here
            if size > most:
                most, first = size, start
            start += size
        for at in range(count):
            group = group_of(items[at].word, high, low)
            spare[ends[group]] = items[at]
            ends[group] += 1
        memcpy(items, spare, count * sizeof(Item))
        start = 0
        for group in range(256):
            if ends[group] - start > 1 and start != first:
                sort(items + start, spare, ends[group] - start, depth)
            start = ends[group]
        items, count = items + first, most


@cython.final
@cython.internal
cdef class Output:
    """Has entries in any order, each followed by a zero byte."""

    cdef Block text, order, spare
    """The entries, their items, and room for as many items. `malloc` would keep much of this memory afterwards."""
    cdef Py_ssize_t size, count, populated

    def __dealloc__(self):
        if self.size > MAX_BYTES_WITH_GIL:
            with nogil:
                self.free()
        else:
            self.free()

    cdef inline void free(self) noexcept nogil:
        release(&self.text)
        release(&self.order)
        release(&self.spare)

    cdef inline uint8_t* reserve(self, Py_ssize_t more) except NULL:
        """Returns the end of the entries, behind which so many bytes are free."""
        if <size_t>(self.size + more + WORD_BYTES) > self.text.size:
            self.grow(2 * (self.size + more) + FIRST_ROOM)
        return <uint8_t*>self.text.data + self.size

    cdef int grow(self, size_t size) except -1:
        cdef Block new = Block(NULL, size)
        if self.text.size >= MIN_MAPPED_BYTES:
            new.data = <char*>mremap(self.text.data, self.text.size, size, MREMAP_MAYMOVE)
            if new.data == MAP_FAILED:
                raise MemoryError
        else:
            allocate(&new, size, 0)
            if self.size:
                memcpy(new.data, self.text.data, self.size)
            release(&self.text)
        self.text = new
        return 0

    cdef inline void expect_more(self) noexcept:
        """Has the kernel provide the next pages for entries in one call, which is quicker than a fault for each."""
        cdef Py_ssize_t start = self.size - self.size % POPULATED_BYTES + POPULATED_BYTES
        if start > self.populated and self.text.size >= max(<size_t>start + POPULATED_BYTES, MIN_MAPPED_BYTES):
            madvise(self.text.data + start, POPULATED_BYTES, MADV_POPULATE_WRITE)
            self.populated = start

    cdef void put_in_order(self) noexcept nogil:
        cdef Py_ssize_t at
        cdef Item* items = <Item*>self.order.data
        cdef Text entry = <Text>self.text.data
        if self.order.size >= MIN_MAPPED_BYTES:
            madvise(self.order.data, self.order.size, MADV_POPULATE_WRITE)
            madvise(self.spare.data, self.spare.size, MADV_POPULATE_WRITE)
        for at in range(self.count):
            items[at] = Item(word_at(entry), entry)
            entry += strlen(<char*>entry) + 1
        sort(items, <Item*>self.spare.data, self.count, 0)
        release(&self.spare)

    def pieces(self):
        """Yields the entries in order. Call it only once."""
        cdef Py_ssize_t at, each, start = 0, used = 0
        cdef char* out
        allocate(&self.order, self.count * sizeof(Item), 0)
        allocate(&self.spare, self.count * sizeof(Item), 0)
        cdef Item* items = <Item*>self.order.data
        if self.size > MAX_BYTES_WITH_GIL:
            with nogil:
                self.put_in_order()
        else:
            self.put_in_order()
        for at in range(self.count):
            if at + PREFETCHED_ITEMS < self.count:
                __builtin_prefetch(items[at + PREFETCHED_ITEMS].entry)
                __builtin_prefetch(<void*>(<size_t>items[at + PREFETCHED_ITEMS].entry + 64))
            items[at].word = strlen(<char*>items[at].entry) + 1  # the word is free now
            used += items[at].word
            if used >= CHUNK_BYTES or at == self.count - 1:
                piece = PyBytes_FromStringAndSize(NULL, used)
                out = PyBytes_AS_STRING(piece)
                for each in range(start, at + 1):
                    memcpy(out, items[each].entry, items[each].word)
                    out += items[each].word
                start, used = at + 1, 0
                yield piece
