/* The caches of one store, and their shares of its memory. They have one owner so that a write
 * cannot miss one of them, and so that only this file changes a limit.
 *
 * The row cache and the engine's gaps describe the engine. The others describe the store as it is
 * now, and follow every write and rollback. Only the loop's thread uses them. */
#ifndef LUNODE_CACHES_H
#define LUNODE_CACHES_H

#include "gaps.h"
#include "range_cache.h"
#include "row_pool.h"

/* Each share is the option `cache`, divided by its constant. */
enum {
    LN_CACHE_ENGINE_PART = 8, /* the row cache has the rest; the other shares are additional */
    LN_CACHE_RANGES_PART = 2,
    LN_CACHE_HEADS_PART = 4,
    LN_CACHE_WARM_PART = 4,
    LN_CACHE_PACKS_PART = 8, /* the overlays' packed copies of ranges that are read repeatedly */
};

/* The fields are private to read/. */
struct ln_caches {
    size_t size; /* the option `cache` */
    struct ln_row_pool rows;
    struct ln_range_cache ranges;
    struct ln_range_cache heads; /* ranges with truncated values: see row_head.h */
    struct ln_gaps gaps;
    struct ln_gaps engine_gaps;
};

/* LN_OK; or -ENOMEM, and there is nothing to free. fixed_seed: see ln_overlay_hash_seeded. */
int ln_caches_init(struct ln_caches *c, size_t size, bool fixed_seed);
void ln_caches_free(struct ln_caches *c);

/* The bytes of their shares that the range caches do not use. */
size_t ln_caches_spare(const struct ln_caches *c);
/* Lowers the limits of the range caches by so many bytes in all. Replaces the previous loan. */
void ln_caches_lend(struct ln_caches *c, size_t loan);

/* Updates the row in the pages of both range caches. */
void ln_caches_write_pages(struct ln_caches *c, struct ln_overlay_row row);

static inline bool ln_caches_have_pages(const struct ln_caches *c) {
    return c->ranges.bytes > 0 || c->heads.bytes > 0;
}

#endif
