/* A bounded cache of key ranges with all of their rows, as the store has them now. A scan of a
 * cached range merges no layers, asks no engine and meets no deleted rows, and rows can be counted
 * a page at a time.
 *
 * Writes go through it, so a flush changes nothing here. Keeping a page current costs each write a
 * little; a page is dropped when that has cost about as much since its last read as reading it
 * again would. Any page may also be dropped when memory or the bound runs out.
 *
 * Keys and values are copied in. Pages are borrowed until `version` changes. Zeroed, with a
 * `limit`, the cache is empty. Not thread-safe. */
#ifndef LUNODE_RANGE_CACHE_H
#define LUNODE_RANGE_CACHE_H

#include "range_page.h"

/* A position in the directory of pages. */
struct ln_range_place {
    size_t node, entry;
};

struct ln_range_cache {
    size_t limit, bytes;
    uint64_t version;
    struct ln_range_node **nodes; /* private, and so is the rest; in order, and none is empty */
    size_t count, capacity;
    struct ln_range_place hand;  /* of the clock that evicts */
    struct ln_range_page *draft; /* the rows of the next page */
    unsigned refused;
};

/* Tests lower it: the rows of a full page. */
extern unsigned ln_range_page_rows;

/* The page that contains key; with `before`, the keys just before key (NULL: before the end of all
 * keys). If there is none, returns NULL, and *nearest is the next page in that direction, or NULL.
 */
struct ln_range_page *ln_range_cache_find(const struct ln_range_cache *cache, const char *key,
                                          size_t klen, bool before,
                                          const struct ln_range_page **nearest);

/* LN_OK, and a copy of the row's value that the caller frees; -ENOENT: there is no such row;
 * -EAGAIN: the cache cannot tell. */
int ln_range_cache_get(const struct ln_range_cache *cache, const char *key, size_t klen,
                       char **value, size_t *len);

/* Counts the rows of a range that has an end and is not empty. Returns the number of its pages, or
 * 0 if a part of it is not cached.
 */
size_t ln_range_cache_count(const struct ln_range_cache *cache, const struct ln_range *range,
                            uint64_t *count);

/* The page has saved a read. */
void ln_range_cache_hit(struct ln_range_page *page);

/* Begins the draft of a page. False: not this time. A full cache takes one in several, so that a
 * long scan, or reads of more rows than fit, cannot replace pages all the time. */
bool ln_range_cache_begin(struct ln_range_cache *cache);

/* Adds a row to the draft, after the others or before them. False: the draft is full now.
 * REQUIRES: the row has at most LN_RANGE_MAX_ROW bytes. */
bool ln_range_cache_add(struct ln_range_cache *cache, const struct ln_overlay_row *row,
                        bool before);

/* The draft has all rows of the range. REQUIRES: the range is not empty, and overlaps no page. */
void ln_range_cache_commit(struct ln_range_cache *cache, const struct ln_range *range);

/* A row is written or deleted. REQUIRES: it does not lie in a page's memory. */
void ln_range_cache_write(struct ln_range_cache *cache, const struct ln_overlay_row *row);

/* The rows of a range are deleted. The pages that lie wholly within it are dropped. */
void ln_range_cache_delete(struct ln_range_cache *cache, const struct ln_range *deleted);

/* Drops the pages that overlap the range, or contain the key. */
void ln_range_cache_forget(struct ln_range_cache *cache, const struct ln_range *range);
void ln_range_cache_forget_key(struct ln_range_cache *cache, const char *key, size_t klen);

/* Lowers the limit, and drops the pages that exceed it. */
void ln_range_cache_shrink(struct ln_range_cache *cache, size_t limit);

void ln_range_cache_free(struct ln_range_cache *cache);

#endif
