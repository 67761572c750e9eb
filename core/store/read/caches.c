#include "caches.h"

#include "row_head.h"
#include "status.h"

#include <errno.h>

int ln_caches_init(struct ln_caches *c, size_t size, bool fixed_seed) {
    *c = (struct ln_caches){.size = size,
                            .ranges.limit = size / LN_CACHE_RANGES_PART,
                            .heads.limit = size / LN_CACHE_HEADS_PART};
    size_t rows = size - size / LN_CACHE_ENGINE_PART;
    return ln_row_pool_init(&c->rows, rows, fixed_seed) ? LN_OK : -ENOMEM;
}

void ln_caches_free(struct ln_caches *c) {
    ln_row_pool_free(&c->rows);
    ln_range_cache_free(&c->ranges);
    ln_range_cache_free(&c->heads);
    ln_gaps_clear(&c->gaps);
    ln_gaps_clear(&c->engine_gaps);
}

static size_t excess(size_t value, size_t bound) {
    return value > bound ? value - bound : 0;
}

size_t ln_caches_spare(const struct ln_caches *c) {
    return excess(c->size / LN_CACHE_RANGES_PART, c->ranges.bytes) +
           excess(c->size / LN_CACHE_HEADS_PART, c->heads.bytes);
}

/* Lowers a cache's limit by the loan, but not below `least`. Returns what is left of the loan. */
static size_t lend(struct ln_range_cache *cache, size_t least, size_t loan) {
    size_t left = excess(loan, excess(cache->limit, least));
    ln_range_cache_shrink(cache, cache->limit - (loan - left));
    return left;
}

void ln_caches_lend(struct ln_caches *c, size_t loan) {
    c->heads.limit = c->size / LN_CACHE_HEADS_PART;
    c->ranges.limit = c->size / LN_CACHE_RANGES_PART;
    loan = lend(&c->heads, c->heads.bytes, loan);
    loan = lend(&c->ranges, c->ranges.bytes, loan);
    loan = lend(&c->heads, 0, loan); /* reads have filled them since the last write */
    (void)lend(&c->ranges, 0, loan);
}

void ln_caches_write_pages(struct ln_caches *c, struct ln_overlay_row row) {
    row.key = row.klen > 0 ? row.key : "";
    if (c->ranges.bytes > 0)
        ln_range_cache_write(&c->ranges, &row);
    if (c->heads.bytes > 0) {
        char head[LN_HEAD_SIZE + LN_HEAD_BYTES];
        ln_cut_to_head(&row, head);
        ln_range_cache_write(&c->heads, &row);
    }
}
