/* A page of the range cache: all rows of one key range, in order, in one allocation.
 *
 *   bytes = from to slot* free row*
 *   slot  = u16                          where a row begins; in the order of the keys
 *   row   = klen:u16 vlen:u16 key value  the key without the prefix that `from` and `to` share
 *
 * A removed row's bytes stay unused until the page is rebuilt. Not thread-safe. */
#ifndef LUNODE_RANGE_PAGE_H
#define LUNODE_RANGE_PAGE_H

#include "overlay.h"

enum { LN_RANGE_MAX_ROW = 1536 /* bytes of a key and its value, and of an end of a range */ };

struct ln_range_page {
    struct ln_range range; /* its keys lie in `bytes` */
    unsigned count;        /* of rows */
    unsigned shared;       /* bytes of range.from that all keys begin with */
    unsigned live;         /* bytes of the rows and their slots */
    unsigned size;         /* of `bytes` */
    unsigned slots, heap;  /* private: where the slots and the rows begin */
    unsigned credit;       /* the cache's, and so is the rest: writes until the page is dropped */
    unsigned garbage;      /* deleted rows and tombstones that reading it again would pass */
    bool is_recent;
    char bytes[];
};

/* The rows first <= i < end of a page. */
struct ln_range_slice {
    const struct ln_range_page *page;
    unsigned first, end;
};

/* A page with the rows of the slices, and `spare` free bytes; to be freed with free. NULL: no
 * memory, or it would exceed 64 KiB. REQUIRES: the rows are in order, and lie in the range. */
struct ln_range_page *ln_range_page_new(const struct ln_range *range,
                                        const struct ln_range_slice *slices, size_t count,
                                        size_t spare);

/* The bytes that a row takes at most. */
size_t ln_range_row_size(size_t klen, size_t vlen);

/* Row i, whose key lacks the shared prefix. Borrowed until the page changes. */
struct ln_overlay_row ln_range_page_row(const struct ln_range_page *page, unsigned i);

/* The number of rows before key; *found, if given: the next one has that key. REQUIRES: from <= key
 * <= to. */
unsigned ln_range_page_search(const struct ln_range_page *page, const char *key, size_t klen,
                              bool *found);

/* The same number, without a search if key is an end of the page. */
unsigned ln_range_page_rank(const struct ln_range_page *page, const char *key, size_t klen);

/* Adds a row before row i. False: the page has no space for it. */
bool ln_range_page_insert(struct ln_range_page *page, unsigned i, const struct ln_overlay_row *row);

void ln_range_page_remove(struct ln_range_page *page, unsigned i);

/* Removes all rows, and makes their space available. */
void ln_range_page_clear(struct ln_range_page *page);

#endif
