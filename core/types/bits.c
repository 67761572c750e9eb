#include "bits.h"

#include <assert.h>
#include <string.h>

enum { WORD = sizeof(uint64_t), BLOCK = 8 * WORD };

static uint64_t load(const uint8_t *p) {
    uint64_t word;
    memcpy(&word, p, WORD);
    return word;
}

static void store(uint8_t *p, uint64_t word) {
    memcpy(p, &word, WORD);
}

/* The bits of byte `at` that are in the range. */
static uint8_t mask_of(uint64_t at, uint64_t first, uint64_t past) {
    unsigned mask = 0xFF;
    if (at == first / 8)
        mask &= 0xFFU >> (first % 8);
    if (at == past / 8)
        mask &= ~(0xFFU >> (past % 8));
    return (uint8_t)mask;
}

/* Adds three words bit by bit: *low keeps the sums, and the carries are returned. */
static uint64_t carry_save(uint64_t *low, uint64_t a, uint64_t b) {
    uint64_t odd = *low ^ a, carries = (*low & a) | (odd & b);
    *low = odd ^ b;
    return carries;
}

/* Harley and Seal's method needs one population count for eight words. Baseline x86-64 has no
 * instruction for it. */
static uint64_t count_blocks(const uint8_t *p, uint64_t blocks) {
    uint64_t ones = 0, twos = 0, fours = 0, eights = 0, carries[2];
    for (; blocks > 0; blocks--) {
        for (size_t i = 0; i < 2; i++, p += BLOCK / 2) {
            uint64_t first = carry_save(&ones, load(p), load(p + 8));
            carries[i] = carry_save(&twos, first, carry_save(&ones, load(p + 16), load(p + 24)));
        }
        eights += (uint64_t)__builtin_popcountll(carry_save(&fours, carries[0], carries[1]));
    }
    return 8 * eights + (uint64_t)(4 * __builtin_popcountll(fours) +
                                   2 * __builtin_popcountll(twos) + __builtin_popcountll(ones));
}

uint64_t ln_bits_count(const void *data, uint64_t first, uint64_t past) {
    if (first >= past)
        return 0;
    const uint8_t *p = data;
    uint64_t at = first / 8, last = (past - 1) / 8;
    uint64_t count = (uint64_t)__builtin_popcount(p[at] & mask_of(at, first, past));
    if (at == last)
        return count;
    count += (uint64_t)__builtin_popcount(p[last] & mask_of(last, first, past));
    at++;
    count += count_blocks(p + at, (last - at) / BLOCK);
    for (at += (last - at) / BLOCK * BLOCK; at < last; at++)
        count += (uint64_t)__builtin_popcount(p[at]);
    return count;
}

bool ln_bits_find(const void *data, uint64_t first, uint64_t past, bool set, uint64_t *at) {
    const uint8_t *p = data;
    uint64_t word_flip = set ? 0 : UINT64_MAX; /* then what is looked for is set */
    uint8_t flip = set ? 0 : 0xFF;
    uint64_t byte = first / 8, end = (past + 7) / 8;
    if (first >= past)
        return false;
    while (byte < end) {
        uint8_t found = (p[byte] ^ flip) & mask_of(byte, first, past);
        if (found) {
            *at = byte * 8 + (uint64_t)__builtin_clz(found) - (sizeof(unsigned) - 1) * 8;
            return true;
        }
        byte++;
        while (end - byte > WORD && load(p + byte) == word_flip) /* the last byte needs its mask */
            byte += WORD;
    }
    return false;
}

/* a | b is (a & b) ^ (a ^ b), so two masks select the operation. */
void ln_bits_combine(enum ln_bits_op op, void *out, size_t out_len, const void *data,
                     size_t data_len) {
    uint8_t *p = out, both = op == LN_BITS_XOR ? 0 : 0xFF, one = op == LN_BITS_AND ? 0 : 0xFF;
    const uint8_t *q = data;
    uint8_t a __attribute__((vector_size(16))), b __attribute__((vector_size(16)));
    size_t i = 0;
    assert(data_len <= out_len);
    for (; data_len - i >= sizeof a; i += sizeof a) {
        memcpy(&a, p + i, sizeof a);
        memcpy(&b, q + i, sizeof b);
        a = (a & b & both) ^ ((a ^ b) & one);
        memcpy(p + i, &a, sizeof a);
    }
    for (; i < data_len; i++)
        p[i] = (uint8_t)((p[i] & q[i] & both) ^ ((p[i] ^ q[i]) & one));
    if (op == LN_BITS_AND)
        memset(p + data_len, 0, out_len - data_len);
}

void ln_bits_invert(void *data, size_t len) {
    uint8_t *p = data;
    size_t i = 0;
    for (; len - i >= WORD; i += WORD)
        store(p + i, ~load(p + i));
    for (; i < len; i++)
        p[i] = (uint8_t)~p[i];
}
