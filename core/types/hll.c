#include "hll.h"

#include "status.h"

#include <endian.h>
#include <errno.h>
#include <math.h>
#include <string.h>

enum {
    INDEX_BITS = 14,
    RANKS = 64 - INDEX_BITS + 1, /* the highest value of a register that an element can give */
    MOST_VALUES = 64,
    ENCODING = 4, /* where these lie in the head */
    COUNT = 8,
    STALE = 15,
    DENSE = 0,
    SPARSE = 1,
    MOST_ZEROS = 64, /* in a run of one byte */
    MOST_ALIKE = 4,
    HIGHEST_SPARSE = 32,
};

bool ln_hll_test(const void *data, size_t len) {
    const uint8_t *p = data;
    return len >= LN_HLL_HEAD && memcmp(p, "HYLL", 4) == 0 &&
           (p[ENCODING] == SPARSE || (p[ENCODING] == DENSE && len == LN_HLL_DENSE));
}

/* ---- elements */

/* MurmurHash64A by Austin Appleby, of little-endian words. */
static uint64_t hash_of(const uint8_t *p, size_t len) {
    const uint64_t m = UINT64_C(0xc6a4a7935bd1e995);
    uint64_t h = UINT64_C(0xadc83b19) ^ (len * m), k;
    for (; len >= 8; p += 8, len -= 8) {
        memcpy(&k, p, 8);
        k = le64toh(k) * m;
        h = (h ^ ((k ^ (k >> 47)) * m)) * m;
    }
    if (len > 0) {
        k = 0;
        memcpy(&k, p, len);
        h = (h ^ le64toh(k)) * m;
    }
    h = (h ^ (h >> 47)) * m;
    return h ^ (h >> 47);
}

/* ---- dense registers: four in three bytes */

static unsigned dense_get(const uint8_t *dense, size_t index) {
    const uint8_t *p = dense + index / 4 * 3;
    uint32_t four = p[0] | (uint32_t)p[1] << 8 | (uint32_t)p[2] << 16;
    return four >> index % 4 * 6 & 63;
}

static bool dense_raise(uint8_t *dense, size_t index, unsigned value) {
    if (dense_get(dense, index) >= value)
        return false;
    uint8_t *p = dense + index / 4 * 3;
    unsigned shift = (unsigned)(index % 4 * 6);
    uint32_t four = p[0] | (uint32_t)p[1] << 8 | (uint32_t)p[2] << 16;
    four = (four & ~(UINT32_C(63) << shift)) | (uint32_t)value << shift;
    p[0] = (uint8_t)four;
    p[1] = (uint8_t)(four >> 8);
    p[2] = (uint8_t)(four >> 16);
    return true;
}

/* ---- sparse registers: runs */

struct run {
    size_t bytes, length;
    unsigned value;
};

/* False: there is no more, or no whole one. */
static bool read_run(const uint8_t *p, const uint8_t *end, struct run *run) {
    if (p == end)
        return false;
    if (*p & 0x80) {
        *run = (struct run){1, (*p & 3U) + 1, (*p >> 2 & 31U) + 1};
    } else if (*p & 0x40) {
        if (end - p < 2)
            return false;
        *run = (struct run){2, ((*p & 63U) << 8 | p[1]) + 1, 0};
    } else {
        *run = (struct run){1, *p + 1U, 0};
    }
    return true;
}

/* Returns how many bytes it takes. */
static size_t write_run(uint8_t *p, size_t length, unsigned value) {
    if (length == 0)
        return 0;
    size_t n = length - 1;
    if (value > 0) {
        p[0] = (uint8_t)(0x80 | (value - 1) << 2 | n);
        return 1;
    }
    if (length <= MOST_ZEROS) {
        p[0] = (uint8_t)n;
        return 1;
    }
    p[0] = (uint8_t)(0x40 | n >> 8);
    p[1] = (uint8_t)n;
    return 2;
}

/* Joins runs of the same value, in few steps from one of them on: as Redis does it, as every byte
 * is to be the same. */
static void join_runs(struct ln_hll *hll, uint8_t *p) {
    struct run run, next;
    for (int steps = 5; steps > 0 && read_run(p, hll->data + hll->len, &run); steps--) {
        const uint8_t *end = hll->data + hll->len;
        if (run.value > 0 && read_run(p + 1, end, &next) && next.value == run.value &&
            run.length + next.length <= MOST_ALIKE) {
            write_run(p, run.length + next.length, run.value);
            memmove(p + 1, p + 2, (size_t)(end - p) - 2);
            hll->len--;
        } else {
            p += run.bytes;
        }
    }
}

static int make_dense(struct ln_hll *hll) {
    if (hll->data[ENCODING] == DENSE)
        return LN_OK;
    uint8_t dense[LN_HLL_DENSE - LN_HLL_HEAD] = {0};
    const uint8_t *p = hll->data + LN_HLL_HEAD, *end = hll->data + hll->len;
    size_t at = 0;
    for (struct run run; read_run(p, end, &run); p += run.bytes) {
        if (run.length > LN_HLL_REGISTERS - at)
            return -EINVAL;
        for (size_t past = at + run.length; at < past; at++)
            dense_raise(dense, at, run.value);
    }
    if (p != end || at != LN_HLL_REGISTERS)
        return -EINVAL;
    hll->data[ENCODING] = DENSE;
    hll->len = LN_HLL_DENSE;
    memcpy(hll->data + LN_HLL_HEAD, dense, sizeof dense);
    return LN_OK;
}

/* Where a register is. */
struct place {
    struct run run;
    size_t at, before; /* the run's, and the one's before it; the same for the first one */
    size_t first;      /* register of the run */
};

static int find_run(const struct ln_hll *hll, size_t index, struct place *place) {
    const uint8_t *end = hll->data + hll->len;
    *place = (struct place){.at = LN_HLL_HEAD, .before = LN_HLL_HEAD};
    while (read_run(hll->data + place->at, end, &place->run)) {
        if (index < place->first + place->run.length)
            return LN_OK;
        place->before = place->at;
        place->at += place->run.bytes;
        place->first += place->run.length;
    }
    return -EINVAL;
}

static int raise_one(struct ln_hll *hll, size_t index, unsigned value);

static int sparse_raise(struct ln_hll *hll, size_t index, unsigned value) {
    struct place place;
    uint8_t runs[5];
    int rc = find_run(hll, index, &place);
    if (rc != LN_OK || place.run.value >= value)
        return rc;
    size_t n = write_run(runs, index - place.first, place.run.value);
    n += write_run(runs + n, 1, value);
    n += write_run(runs + n, place.first + place.run.length - index - 1, place.run.value);
    size_t old = place.run.bytes, len = hll->len + n - old;
    if (value > HIGHEST_SPARSE || (n > old && len > LN_HLL_SPARSE)) {
        rc = make_dense(hll);
        return rc == LN_OK ? raise_one(hll, index, value) : rc;
    }
    uint8_t *p = hll->data + place.at;
    memmove(p + n, p + old, hll->len - place.at - old);
    memcpy(p, runs, n);
    hll->len = len;
    join_runs(hll, hll->data + place.before);
    return 1;
}

static int raise_one(struct ln_hll *hll, size_t index, unsigned value) {
    if (hll->data[ENCODING] == SPARSE)
        return sparse_raise(hll, index, value);
    return dense_raise(hll->data + LN_HLL_HEAD, index, value);
}

/* ---- values */

/* The register that an element is counted in, and what it has then at least. */
static unsigned value_of(const void *element, size_t len, size_t *index) {
    uint64_t hash = hash_of(element, len);
    *index = hash % LN_HLL_REGISTERS;
    return (unsigned)__builtin_ctzll(hash >> INDEX_BITS | UINT64_C(1) << (RANKS - 1)) + 1;
}

int ln_hll_has(const struct ln_hll *hll, const void *element, size_t len) {
    size_t index;
    unsigned value = value_of(element, len, &index);
    if (hll->data[ENCODING] == DENSE)
        return dense_get(hll->data + LN_HLL_HEAD, index) >= value;
    struct place place;
    int rc = find_run(hll, index, &place);
    return rc == LN_OK ? place.run.value >= value : rc;
}

int ln_hll_add(struct ln_hll *hll, const void *element, size_t len) {
    size_t index;
    unsigned value = value_of(element, len, &index);
    int rc = raise_one(hll, index, value);
    if (rc == 1)
        ln_hll_forget(hll);
    return rc;
}

bool ln_hll_cached(const struct ln_hll *hll, uint64_t *count) {
    memcpy(count, hll->data + COUNT, sizeof *count);
    *count = le64toh(*count);
    return (hll->data[STALE] & 0x80) == 0;
}

void ln_hll_cache(struct ln_hll *hll, uint64_t count) {
    count = htole64(count);
    memcpy(hll->data + COUNT, &count, sizeof count);
}

void ln_hll_forget(struct ln_hll *hll) {
    hll->data[STALE] |= 0x80;
}

static void raise_to(uint8_t *reg, unsigned value) {
    *reg = *reg < value ? (uint8_t)value : *reg;
}

static void merge_dense(uint8_t *registers, const uint8_t *p) {
    for (size_t i = 0; i < LN_HLL_REGISTERS; i += 4, p += 3) {
        uint32_t four = p[0] | (uint32_t)p[1] << 8 | (uint32_t)p[2] << 16;
        for (size_t k = 0; k < 4; k++)
            raise_to(&registers[i + k], four >> k * 6 & 63);
    }
}

int ln_hll_merge(uint8_t registers[LN_HLL_REGISTERS], const struct ln_hll *hll) {
    const uint8_t *p = hll->data + LN_HLL_HEAD, *end = hll->data + hll->len;
    if (hll->data[ENCODING] == DENSE) {
        merge_dense(registers, p);
        return LN_OK;
    }
    size_t at = 0;
    for (struct run run; read_run(p, end, &run); p += run.bytes) {
        if (run.length > LN_HLL_REGISTERS - at)
            return -EINVAL;
        for (size_t i = run.value > 0 ? 0 : run.length; i < run.length; i++)
            raise_to(&registers[at + i], run.value);
        at += run.length;
    }
    return p == end && at == LN_HLL_REGISTERS ? LN_OK : -EINVAL;
}

/* Most registers of a small set are zero, so they are skipped in blocks. */
enum { BLOCK = 32 };

static bool is_empty(const uint8_t *block) {
    uint64_t words[BLOCK / sizeof(uint64_t)];
    memcpy(words, block, sizeof words);
    return (words[0] | words[1] | words[2] | words[3]) == 0;
}

int ln_hll_raise(struct ln_hll *hll, const uint8_t registers[LN_HLL_REGISTERS], bool dense) {
    int rc = dense ? make_dense(hll) : LN_OK;
    for (size_t at = 0; at < LN_HLL_REGISTERS; at += BLOCK)
        for (size_t i = is_empty(registers + at) ? BLOCK : 0; rc >= 0 && i < BLOCK; i++)
            rc = registers[at + i] > 0 ? raise_one(hll, at + i, registers[at + i]) : rc;
    ln_hll_forget(hll);
    return rc < 0 ? rc : LN_OK;
}

/* ---- the estimate: Otmar Ertl, "New cardinality estimation algorithms for HyperLogLog sketches",
 * arXiv:1702.01284, algorithm 6. Its operations are those that IEEE 754 rounds correctly, and none
 * are fused (core.cmake), so that all members of a cluster come to the same number. */

static double sigma(double x) {
    if (x == 1)
        return INFINITY;
    double y = 1, z = x, last;
    do {
        x *= x;
        last = z;
        z += x * y;
        y += y;
    } while (z != last);
    return z;
}

static double tau(double x) {
    if (x == 0 || x == 1)
        return 0;
    double y = 1, z = 1 - x, last;
    do {
        x = sqrt(x);
        last = z;
        y *= 0.5;
        z -= (1 - x) * (1 - x) * y;
    } while (z != last);
    return z / 3;
}

uint64_t ln_hll_estimate(const uint8_t registers[LN_HLL_REGISTERS]) {
    const double m = LN_HLL_REGISTERS, alpha = 0.721347520444481703680; /* 1 / (2 ln 2) */
    uint32_t counts[4][MOST_VALUES] = {{0}}; /* four: each waits less for the one before */
    for (size_t at = 0; at < LN_HLL_REGISTERS; at += BLOCK) {
        if (is_empty(registers + at))
            counts[0][0] += BLOCK;
        else
            for (size_t i = 0; i < BLOCK; i++)
                counts[i % 4][registers[at + i] % MOST_VALUES]++;
    }
    for (size_t value = 0; value < MOST_VALUES; value++)
        counts[0][value] += counts[1][value] + counts[2][value] + counts[3][value];
    double z = m * tau((m - counts[0][RANKS]) / m);
    for (size_t value = RANKS - 1; value > 0; value--)
        z = (z + counts[0][value]) * 0.5;
    z += m * sigma(counts[0][0] / m);
    double estimate = alpha * m * m / z;
    return estimate < 0x1p63 ? (uint64_t)llround(estimate) : UINT64_C(1) << 63; /* of no real set */
}
