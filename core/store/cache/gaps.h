/* A bounded set of key ranges that are known to have no rows, so that a scan can jump over the
 * deleted rows in them. It is a cache: any gap may be forgotten at any time, and is when memory or
 * the bound runs out. Keys are copied. Zeroed, the set is empty. Not thread-safe. */
#ifndef LUNODE_GAPS_H
#define LUNODE_GAPS_H

#include "overlay.h"

enum {
    LN_GAPS_MAX = 1024,
    LN_GAP_MAX_KEY = 4096, /* bytes of an end; a gap with a longer one is not kept */
};

struct ln_gaps {
    struct ln_gap **list; /* in order; no two overlap or touch */
    size_t count, capacity;
    size_t hand; /* of the clock that evicts */
};

/* The range has no rows; finding that out took `cost` steps. Each later split of the gap uses up
 * one of them, so a gap in which rows are written all the time does not stay a burden. True: it
 * has enlarged a known gap. */
bool ln_gaps_add(struct ln_gaps *gaps, const struct ln_range *range, uint64_t cost);

/* The range is deleted. The gaps that it touches grow by it, and join. */
void ln_gaps_extend(struct ln_gaps *gaps, const struct ln_range *range);

/* A written row splits its gap, at no cost. A deleted one extends the gaps that it touches. */
void ln_gaps_write(struct ln_gaps *gaps, const struct ln_overlay_row *row);

/* The range, or the one key, may have rows. */
void ln_gaps_remove(struct ln_gaps *gaps, const struct ln_range *range);
void ln_gaps_remove_key(struct ln_gaps *gaps, const char *key, size_t klen);

/* The gap that contains key; with `before`, the keys just before key (NULL: before the end of all
 * keys). NULL if there is none. Borrowed until the next change. */
const struct ln_range *ln_gaps_find(struct ln_gaps *gaps, const char *key, size_t klen,
                                    bool before);

/* About how many steps it takes to pass a gap that ln_gaps_find has returned. */
uint64_t ln_gaps_cost(const struct ln_range *gap);

/* Forgets all gaps and frees their memory. */
void ln_gaps_clear(struct ln_gaps *gaps);

#endif
