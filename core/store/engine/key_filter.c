#include "key_filter.h"

#include <stdlib.h>
#include <string.h>

enum {
    MIN_MISSES = 4096, /* that are worth a step of the scan */
    MISS_BYTES = 256,  /* of rows, which take about as long to scan as one read takes to miss */
    FULL_BITS = 40,    /* of a word, on average: about a tenth of the missing keys then pass */
};

/* Returns a key's word, and its six bits there. */
static _Atomic uint64_t *word_of(const struct ln_key_filter *f, const void *key, size_t klen,
                                 uint64_t *bits) {
    uint64_t hash = ln_overlay_hash(key, klen);
    *bits = 0;
    for (int shift = 0; shift < 36; shift += 6)
        *bits |= (uint64_t)1 << (hash >> shift & 63);
    return &f->words[(hash >> 36) % f->count];
}

bool ln_key_filter_excludes(const struct ln_key_filter *f, const void *key, size_t klen) {
    unsigned version = f->version;
    if (version % 2 == 0)
        return false;
    uint64_t bits, word = *word_of(f, key, klen, &bits);
    return (word & bits) != bits && f->version == version; /* else it may have been cleared */
}

void ln_key_filter_add(struct ln_key_filter *f, const void *key, size_t klen) {
    if (!f->words || f->is_given_up)
        return;
    uint64_t bits;
    _Atomic uint64_t *word = word_of(f, key, klen, &bits);
    f->bits += (size_t)__builtin_popcountll(bits & ~*word);
    atomic_store_explicit(word, *word | bits, memory_order_release);
}

/* An error is not reported here: the reads of those rows and the scrub do that. */
static void scan(struct ln_key_filter *f, struct ln_engine_iter *iter, size_t bytes) {
    struct ln_overlay_row row;
    int rc;
    iter->ops->iter_seek(iter, f->from ? f->from : "", f->from_len);
    for (size_t done = 0; (rc = iter->ops->iter_row(iter, NULL, &row)) == LN_OK && done < bytes;
         iter->ops->iter_next(iter)) {
        ln_key_filter_add(f, row.key, row.klen);
        done += row.klen + row.vlen + 1;
    }
    free(f->from);
    f->from = rc == LN_OK ? malloc(row.klen + 1) : NULL;
    f->from_len = f->from ? row.klen : 0;
    if (f->from)
        memcpy(f->from, row.key, row.klen);
    f->is_given_up = (rc != LN_EOF && !f->from) || f->bits >= f->count * FULL_BITS;
    f->version += rc == LN_EOF && !f->is_given_up;
}

void ln_key_filter_build(struct ln_key_filter *f, struct ln_engine *engine, size_t max_bytes) {
    bool is_complete = f->version % 2 == 1;
    if (f->is_given_up || f->misses < MIN_MISSES || (is_complete && f->bits < f->count * FULL_BITS))
        return;
    if (is_complete) { /* deleted keys may be what has filled it */
        f->version++;
        f->bits = 0;
        for (size_t i = 0; i < f->count; i++)
            atomic_store_explicit(&f->words[i], 0, memory_order_release);
    } else if (!f->words) {
        f->words = calloc(f->count, sizeof *f->words);
    }
    size_t bytes = atomic_exchange(&f->misses, 0) * MISS_BYTES;
    struct ln_engine_iter *iter = f->words ? engine->ops->iter_open(engine, NULL) : NULL;
    if (iter) {
        scan(f, iter, bytes < max_bytes ? bytes : max_bytes);
        engine->ops->iter_close(iter);
    }
}
