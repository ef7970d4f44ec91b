# The memory of `log_c`: blocks of entries, and the ring of pointers to them.
#
# Included only by log_c.pyx. Entries are counted from 0 here, wherever the boundary of the log is. Arguments are not
# checked here, and nothing here can run Python code or raise an error.
#
# Layout. Entries are stored in blocks of 128. A ring holds the pointers to the blocks, and its size is a power of two.
# Whole blocks are allocated and freed, so trimming and truncating cost only what they drop. A single ring of all
# entries would take 32 bytes per entry right after it was doubled, and resizing it would move the entries that remain.
# For each entry, a block stores the pointer to its line, and the difference between its term and the block's first term
# in 32 bits. That makes 12.3 bytes per entry. If a term is 2**32 or more above the first term of its block, only that
# block gets an additional array of full terms. PROTOCOL 3 never allows such a jump.
#
# Ownership. This code owns one reference to each line of the `count` entries. Pointers in all other slots are stale and
# are never followed. The ring owns its blocks, and a block owns its `wide` array. Releasing a reference to exact
# `bytes` runs no foreign code, so no loop here can be entered again while it runs.
#
# Overflow. `offset`, `count` and the length of a list are limited by memory, since each item takes at least 8 bytes. No
# sum of them comes near 2**64. `nbytes` may count the same line many times. Even so, 2**64 bytes would take 2**41
# entries of the maximum length (PROTOCOL 1).

from cpython.mem cimport PyMem_Calloc, PyMem_Free, PyMem_Malloc
from cpython.object cimport PyObject
from libc.stdint cimport UINT32_MAX, uint32_t, uint64_t

cdef extern from "Python.h":
    # Declared with plain pointers, so Cython does not count references. The functions below do.
    void Py_INCREF(PyObject *value) noexcept
    void Py_DECREF(PyObject *value) noexcept
    Py_ssize_t bytes_size "PyBytes_GET_SIZE"(PyObject *value) noexcept

cdef enum:
    SHIFT = 7
    BLOCK = 1 << SHIFT
    MASK = BLOCK - 1
    MIN_RING = 4

cdef struct Block:
    PyObject *lines[BLOCK]
    uint32_t steps[BLOCK]  # term - base; only valid while `wide` is NULL
    uint64_t base          # the term of slot 0, which is the lowest of the block
    uint64_t *wide         # NULL, or BLOCK full terms that replace `steps`

cdef struct Entries:
    Block **ring      # NULL, or `ring_size` pointers. `blocks` of them are in use, beginning at `ring_first`
    size_t ring_size  # 0, or a power of two
    size_t ring_first
    size_t blocks     # between calls, exactly as many as the entries need
    size_t offset     # trimmed slots of the first block: less than BLOCK, and 0 if count is 0
    size_t count
    uint64_t nbytes   # the sum of the lengths of the lines


cdef inline Block *block_at(Entries *entries, size_t k) noexcept:
    return entries.ring[(entries.ring_first + k) & (entries.ring_size - 1)]


cdef inline PyObject *line_of(Entries *entries, size_t i) noexcept:
    """Returns the line of entry `i` as a borrowed reference."""
    return block_at(entries, (entries.offset + i) >> SHIFT).lines[(entries.offset + i) & MASK]


cdef inline uint64_t term_of(Entries *entries, size_t i) noexcept:
    """Returns the term of entry `i`."""
    cdef size_t slot = (entries.offset + i) & MASK
    cdef Block *block = block_at(entries, (entries.offset + i) >> SHIFT)
    return block.base + block.steps[slot] if block.wide == NULL else block.wide[slot]


cdef inline bint reserve(Entries *entries, size_t kept, uint64_t *terms, size_t n) noexcept:
    """Reserves the memory that `put` needs for `n` entries after the first `kept`. Their terms must not decrease.

    Returns False if there is not enough memory; nothing has changed then. Entries after `kept` may still exist.
    """
    cdef size_t position = entries.offset + kept
    cdef size_t end = position + n
    cdef size_t step
    cdef uint64_t base
    cdef Block *block
    while entries.blocks < (end + MASK) >> SHIFT:
        if not add_block(entries):
            give_back(entries)
            return False
    while position < end:
        step = min(<size_t>BLOCK - (position & MASK), end - position)
        block = block_at(entries, position >> SHIFT)
        base = block.base if position & MASK else terms[0]
        # Terms never decrease, so if the last term in the block is close enough to its base, all are.
        if block.wide == NULL and terms[step - 1] - base > UINT32_MAX and not widen(block):
            give_back(entries)
            return False
        terms += step
        position += step
    return True


cdef inline void put(Entries *entries, uint64_t *terms, PyObject **lines, size_t n) noexcept:
    """Appends entries, for which `reserve` must have succeeded. Takes a new reference to each line."""
    cdef size_t i, slot
    cdef size_t position = entries.offset + entries.count
    cdef Block *block
    for i in range(n):
        block = block_at(entries, (position + i) >> SHIFT)
        slot = (position + i) & MASK
        if slot == 0:
            block.base = terms[i]
        if block.wide == NULL:
            block.steps[slot] = <uint32_t>(terms[i] - block.base)
        else:
            block.wide[slot] = terms[i]
        Py_INCREF(lines[i])
        block.lines[slot] = lines[i]
        entries.nbytes += bytes_size(lines[i])
    entries.count += n


cdef inline void copy_references(Entries *entries, size_t i, size_t n, PyObject **target) noexcept:
    """Copies the lines of `n` entries, beginning at `i`, into `target`. Takes a new reference to each."""
    cdef size_t position = entries.offset + i
    cdef size_t end = position + n
    cdef size_t slot, step
    cdef PyObject **lines
    while position < end:
        lines = &block_at(entries, position >> SHIFT).lines[position & MASK]
        step = min(<size_t>BLOCK - (position & MASK), end - position)
        for slot in range(step):
            Py_INCREF(lines[slot])
            target[slot] = lines[slot]
        target += step
        position += step


cdef void drop_last(Entries *entries, size_t n) noexcept:
    """Releases the last `n` entries. There must be at least `n`. Their blocks stay until `give_back`."""
    cdef size_t i
    for i in range(entries.count - n, entries.count):
        release_line(entries, i)
    entries.count -= n


cdef void drop_first(Entries *entries, size_t n) noexcept:
    """Releases the first `n` entries, and the blocks that held nothing else. There must be at least `n`."""
    cdef size_t i
    cdef size_t end = entries.offset + n
    for i in range(n):
        release_line(entries, i)
    for i in range(end >> SHIFT):
        free_block(block_at(entries, 0))
        entries.ring_first = (entries.ring_first + 1) & (entries.ring_size - 1)
        entries.blocks -= 1
    entries.offset = end & MASK
    entries.count -= n


cdef void give_back(Entries *entries) noexcept:
    """Frees the blocks after the last entry, and shrinks the ring if less than a quarter of it is in use.

    Afterwards between a quarter and a half of the ring is in use. The ring is therefore resized only after a
    proportional number of blocks was added or removed.
    """
    cdef size_t size = entries.ring_size
    while entries.blocks > blocks_needed(entries):
        entries.blocks -= 1
        free_block(block_at(entries, entries.blocks))
    if entries.count == 0:
        entries.offset = 0
    while size > MIN_RING and entries.blocks * 4 < size:
        size //= 2
    if size < entries.ring_size:
        # If there is no memory even for the smaller ring, the larger one stays in use.
        resize_ring(entries, size)


cdef void free_all(Entries *entries) noexcept:
    drop_last(entries, entries.count)
    give_back(entries)
    PyMem_Free(entries.ring)
    entries.ring = NULL
    entries.ring_size = 0


cdef size_t blocks_needed(Entries *entries) noexcept:
    return (entries.offset + entries.count + MASK) >> SHIFT if entries.count else 0


cdef size_t size_of(Entries *entries) noexcept:
    """Returns the size of the ring and the blocks in bytes, without the lines."""
    cdef size_t k
    cdef size_t total = entries.ring_size * sizeof(Block *) + entries.blocks * sizeof(Block)
    for k in range(entries.blocks):
        if block_at(entries, k).wide != NULL:
            total += BLOCK * sizeof(uint64_t)
    return total


cdef inline void release_line(Entries *entries, size_t i) noexcept:
    cdef PyObject *line = line_of(entries, i)
    entries.nbytes -= bytes_size(line)
    Py_DECREF(line)


cdef bint add_block(Entries *entries) noexcept:
    cdef Block *block
    if entries.blocks == entries.ring_size:
        if not resize_ring(entries, entries.ring_size * 2 if entries.ring_size else MIN_RING):
            return False
    # Zeroed, so that `widen` can copy slots that were never written.
    block = <Block *>PyMem_Calloc(1, sizeof(Block))
    if block == NULL:
        return False
    entries.ring[(entries.ring_first + entries.blocks) & (entries.ring_size - 1)] = block
    entries.blocks += 1
    return True


cdef bint resize_ring(Entries *entries, size_t size) noexcept:
    """Moves the pointers to a new ring. `size` must be a power of two and large enough. Returns False without memory.
    """
    cdef size_t k
    cdef Block **ring = <Block **>PyMem_Malloc(size * sizeof(Block *))
    if ring == NULL:
        return False
    for k in range(entries.blocks):
        ring[k] = block_at(entries, k)
    PyMem_Free(entries.ring)
    entries.ring = ring
    entries.ring_size = size
    entries.ring_first = 0
    return True


cdef bint widen(Block *block) noexcept:
    """Gives the block an array of full terms, copied from all its slots. Returns False if memory runs out."""
    cdef size_t slot
    cdef uint64_t *wide = <uint64_t *>PyMem_Malloc(BLOCK * sizeof(uint64_t))
    if wide == NULL:
        return False
    for slot in range(<size_t>BLOCK):
        wide[slot] = block.base + block.steps[slot]
    block.wide = wide
    return True


cdef void free_block(Block *block) noexcept:
    PyMem_Free(block.wide)
    PyMem_Free(block)
