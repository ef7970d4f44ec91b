# The CRC-64 of `nodes.conf`. Included by log_line.pxi. The code here is plain C.

cdef uint64_t POLYNOMIAL = 0x95AC9329AC4BC9B5  # 0xad93d23594c935a9, bits reversed
cdef uint64_t CRC[8][256]  # CRC[k][b]: the checksum of byte b followed by k zero bytes


cdef void fill_crc_tables() noexcept:
    cdef int value, bit, depth
    cdef uint64_t crc
    for value in range(256):
        crc = value
        for bit in range(8):
            crc = (crc >> 1) ^ (POLYNOMIAL if crc & 1 else 0)
        CRC[0][value] = crc
    for depth in range(1, 8):
        for value in range(256):
            crc = CRC[depth - 1][value]
            CRC[depth][value] = CRC[0][crc & 0xFF] ^ (crc >> 8)


fill_crc_tables()


cdef uint64_t crc_by_tables(const unsigned char *at, Py_ssize_t size, uint64_t crc) noexcept nogil:
    """The portable form. Reads eight bytes per step, in a way that does not depend on the machine's byte order."""
    while size >= 8:
        crc ^= (
            <uint64_t>at[0] | <uint64_t>at[1] << 8 | <uint64_t>at[2] << 16 | <uint64_t>at[3] << 24
            | <uint64_t>at[4] << 32 | <uint64_t>at[5] << 40 | <uint64_t>at[6] << 48 | <uint64_t>at[7] << 56
        )
        crc = (
            CRC[7][crc & 0xFF] ^ CRC[6][crc >> 8 & 0xFF] ^ CRC[5][crc >> 16 & 0xFF] ^ CRC[4][crc >> 24 & 0xFF]
            ^ CRC[3][crc >> 32 & 0xFF] ^ CRC[2][crc >> 40 & 0xFF] ^ CRC[1][crc >> 48 & 0xFF] ^ CRC[0][crc >> 56]
        )
        at += 8
        size -= 8
    while size > 0:
        crc = CRC[0][(crc ^ at[0]) & 0xFF] ^ (crc >> 8)
        at += 1
        size -= 1
    return crc


# A CRC is the remainder of a division of polynomials. So a block of 16 bytes may be removed if its product with x^n,
# modulo the polynomial, is added to the block that comes n bits later. `fold` does that with carry-less multiplication
# until one block is left, which has the checksum of them all. It has four blocks in progress, because a multiplication
# takes several cycles.
cdef extern from *:
    """
    #if defined(__x86_64__) && defined(__GNUC__)
    #include <wmmintrin.h>
    typedef __m128i raftfast_block;
    #define raftfast_can_fold() __builtin_cpu_supports("pclmul")
    #define RAFTFAST_FOLD_TARGET __attribute__((target("pclmul")))
    #define RAFTFAST_BLOCK(at) _mm_loadu_si128((const __m128i *)(at))

    RAFTFAST_FOLD_TARGET
    static inline raftfast_block raftfast_carry(raftfast_block block, raftfast_block powers, raftfast_block later)
    {
        return _mm_clmulepi64_si128(block, powers, 0x00) ^ _mm_clmulepi64_si128(block, powers, 0x11) ^ later;
    }
    #elif defined(__AARCH64EL__) && defined(__ARM_NEON)
    #include <arm_neon.h>
    #include <sys/auxv.h>
    typedef uint64x2_t raftfast_block;
    #define raftfast_can_fold() ((getauxval(AT_HWCAP) & HWCAP_PMULL) != 0)  /* PMULL is optional in Armv8 */
    #define RAFTFAST_FOLD_TARGET
    #define RAFTFAST_BLOCK(at) vreinterpretq_u64_u8(vld1q_u8((const uint8_t *)(at)))

    /* This is assembly because older versions of clang declare vmull_p64 only if the whole file requires PMULL. */
    static inline raftfast_block raftfast_carry(raftfast_block block, raftfast_block powers, raftfast_block later)
    {
        raftfast_block low, high;
        /* Without `volatile`, the compiler may move an instruction in front of the check for PMULL. */
        __asm__ volatile(".arch_extension aes; pmull %0.1q, %1.1d, %2.1d" : "=w"(low) : "w"(block), "w"(powers));
        __asm__ volatile(".arch_extension aes; pmull2 %0.1q, %1.2d, %2.2d" : "=w"(high) : "w"(block), "w"(powers));
        return low ^ high ^ later;
    }
    #endif

    #ifdef RAFTFAST_BLOCK
    RAFTFAST_FOLD_TARGET
    static void raftfast_fold(
        const unsigned char *at, Py_ssize_t size, uint64_t crc, const uint64_t *powers, unsigned char *last)
    {
        const unsigned char *end = at + size;
        const raftfast_block by_one = RAFTFAST_BLOCK(powers), by_four = RAFTFAST_BLOCK(powers + 2);
        raftfast_block a = RAFTFAST_BLOCK(at) ^ (raftfast_block){crc, 0};
        raftfast_block b = RAFTFAST_BLOCK(at + 16), c = RAFTFAST_BLOCK(at + 32), d = RAFTFAST_BLOCK(at + 48);
        for (at += 64; end - at >= 64; at += 64) {
            a = raftfast_carry(a, by_four, RAFTFAST_BLOCK(at));
            b = raftfast_carry(b, by_four, RAFTFAST_BLOCK(at + 16));
            c = raftfast_carry(c, by_four, RAFTFAST_BLOCK(at + 32));
            d = raftfast_carry(d, by_four, RAFTFAST_BLOCK(at + 48));
        }
        a = raftfast_carry(raftfast_carry(raftfast_carry(a, by_one, b), by_one, c), by_one, d);
        for (; at < end; at += 16)
            a = raftfast_carry(a, by_one, RAFTFAST_BLOCK(at));
        memcpy(last, &a, sizeof a);
    }
    #else
    #define raftfast_can_fold() 0
    #define raftfast_fold(at, size, crc, powers, last) ((void)(last))
    #endif
    """
    bint can_fold "raftfast_can_fold"()
    # `size` is a multiple of 16, and at least 64.
    void fold "raftfast_fold"(
        const unsigned char *at, Py_ssize_t size, uint64_t crc, const uint64_t *powers, unsigned char *last
    ) nogil


cdef uint64_t power_of_x(int exponent) noexcept:
    """Returns x to that power, modulo the polynomial, with its bits reversed."""
    cdef uint64_t power = <uint64_t>1 << 63
    for _ in range(exponent):
        power = (power >> 1) ^ (POLYNOMIAL if power & 1 else 0)
    return power


cdef bint CAN_FOLD = can_fold()
# These factors move the two halves of a block by one block, and by four. The product of two reversed numbers is one bit
# short, so each exponent is smaller by one.
cdef uint64_t POWERS[4]
POWERS[:] = [power_of_x(128 + 63), power_of_x(128 - 1), power_of_x(512 + 63), power_of_x(512 - 1)]


cdef uint64_t crc_of(const unsigned char *at, Py_ssize_t size, uint64_t crc) noexcept nogil:
    """Returns the checksum of `size` bytes at `at`, continued from `crc`. The caller must keep the bytes alive."""
    cdef unsigned char last[16]
    cdef Py_ssize_t folded = size - size % 16
    if not CAN_FOLD or size < 64:
        return crc_by_tables(at, size, crc)
    fold(at, folded, crc, POWERS, last)
    return crc_by_tables(at + folded, size - folded, crc_by_tables(last, 16, 0))
