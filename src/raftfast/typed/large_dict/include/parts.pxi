# The hash tables of an index, a part of rows_c.pyx and table_set_c.pyx.
#
# The index has 256 *parts* with linear probing, and each part grows and shrinks alone. An entry is one number: a *tag*
# of 24 bits from the key's hash, and an *address* of 40 bits, which tells where the key is. 0 is a free entry.
#
# Ownership. A part owns its block, and refers to no object.
#
# Overflow. The size of a part is 0 or a power of two, and each position is masked with it. At least a quarter of the
# entries are free, so each search ends. A tag gives the first position of its entry, so no part gets larger than
# `1 << TAG_BITS`. That allows two billion keys.

cdef enum:
    PARTS = 256
    TAG_BITS = 24
    ADDRESS_BITS = 40
    MIN_ENTRIES = 4

cdef uint64_t ADDRESS_MASK = (<uint64_t>1 << ADDRESS_BITS) - 1
from secrets import randbits as _randbits

cdef uint64_t SEED = _randbits(64) | 1  # the hash of an int is known, so users could choose keys that collide


cdef struct Part:
    Block block
    uint32_t mask  # the number of entries less one, or 0 without a block
    uint32_t count


cdef inline uint32_t code_of(Py_hash_t hashed) noexcept:
    """Returns the number of a part, followed by a tag."""
    cdef uint64_t mixed = <uint64_t>hashed * SEED
    return ((mixed ^ (mixed >> 32)) * 0x9E3779B97F4A7C15ULL) >> 32


cdef inline uint64_t entry_of(uint32_t code, uint64_t address) noexcept:
    return (<uint64_t>code << ADDRESS_BITS) | address  # the shift drops the number of the part


cdef inline uint64_t* entries_of(Part* part) noexcept:
    return <uint64_t*>part.block.data


cdef inline uint64_t most_entries(Part* part, uint32_t code) noexcept:
    """Returns between a half and three quarters. Parts fill equally fast, and one command should not enlarge many."""
    return part.mask * <uint64_t>(2 * PARTS + (code >> TAG_BITS)) // (4 * PARTS)


cdef inline void enter(Part* part, uint64_t entry) noexcept:
    cdef uint32_t at = (entry >> ADDRESS_BITS) & part.mask
    while entries_of(part)[at]:
        at = (at + 1) & part.mask
    entries_of(part)[at] = entry
    part.count += 1


cdef void forget(Part* part, uint64_t entry) noexcept:
    """Removes an entry that exists, and closes the gap. Entries with the same tag keep their order."""
    cdef uint64_t* entries = entries_of(part)
    cdef uint32_t gap = (entry >> ADDRESS_BITS) & part.mask
    while entries[gap] != entry:
        gap = (gap + 1) & part.mask
    cdef uint32_t at = (gap + 1) & part.mask
    while entries[at]:
        if (at - (entries[at] >> ADDRESS_BITS)) & part.mask >= (at - gap) & part.mask:  # a search for it passes the gap
            entries[gap] = entries[at]
            gap = at
        at = (at + 1) & part.mask
    entries[gap] = 0
    part.count -= 1


cdef int resize(Part* part, size_t size) except -1:
    """Gives a part `size` entries. A MemoryError leaves it as it was."""
    cdef Part new = Part(Block(NULL, 0), size - 1, 0)
    cdef size_t at
    if size > 1 << TAG_BITS:
        raise MemoryError
    allocate(&new.block, size * sizeof(uint64_t), size * sizeof(uint64_t))
    for at in range(part.block.size // sizeof(uint64_t)):
        if entries_of(part)[at]:
            enter(&new, entries_of(part)[at])
    release(&part.block)
    part[0] = new
    return 0
