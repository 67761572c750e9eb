/* Scans. Rows come from the range cache; where that has no page, a cursor reads one ahead. */
#include "cursor.h"
#include "row_head.h"

#include <errno.h>
#include <stdlib.h>
#include <string.h>

enum {
    FIRST_ROWS = 32,        /* of a scan's first page: many scans want only one row */
    UNCACHED_ROWS = 64,     /* come from the cursor after the cache has declined a page */
    AHEAD_BYTES = 64 << 10, /* of whole values, that are read for one page of heads */
};

struct ln_scan {
    struct ln_cursor cursor;      /* its reader is NULL if the store was closed first */
    struct ln_range_cache *cache; /* the store's ranges, or its heads */
    char head[LN_HEAD_SIZE + LN_HEAD_BYTES];
    struct ln_scan *next;
    struct ln_scan **link; /* what points to it in its owner's list */
    /* The position, as a cursor's. After a row from a page: its key, a zero byte and its value, so
     * that no caller borrows from a page, which any write may move. */
    struct position {
        struct ln_key key;
        size_t len;
        bool has_key;
    } at, origin; /* origin: `at` before this step left its first page */
    bool has_left;
    struct ln_range_slice rest; /* of the page that it is in; without a page: it is in none */
    uint64_t version;           /* of the cache, for which `rest` holds */
    bool is_last_page, has_read_ahead, ended;
    unsigned uncached;
    size_t end_len;
    bool has_end;
    char end[]; /* as a cursor's */
};

/* ---- open, close */

static int move_to(struct ln_scan *scan, const char *key, size_t klen, bool after) {
    if (ln_key_copy(&scan->at.key, key, klen) != LN_OK)
        return -ENOMEM;
    scan->at.len = klen + after;
    scan->at.has_key = key != NULL;
    return LN_OK;
}

int ln_scan_open(struct ln_reader *r, struct ln_snapshot *snapshot, const void *from,
                 size_t from_len, const void *to, size_t to_len, bool reverse,
                 struct ln_scan **out) {
    from = from_len ? from : "";
    to_len = to ? to_len : 0;
    const void *end = reverse ? from : to;
    size_t end_len = reverse ? from_len : to_len;
    struct ln_scan *scan = malloc(sizeof *scan + end_len);
    if (!scan)
        return -ENOMEM;
    struct ln_scan **list = snapshot ? &snapshot->scans : &r->scans;
    *scan = (struct ln_scan){.cursor = {.reader = r, .snapshot = snapshot, .reverse = reverse},
                             .cache = &r->caches.ranges,
                             .next = *list,
                             .link = list,
                             .end_len = end_len,
                             .has_end = end != NULL};
    if (move_to(scan, reverse ? to : from, reverse ? to_len : from_len, false) != LN_OK) {
        free(scan);
        return -ENOMEM;
    }
    if (end && end_len)
        memcpy(scan->end, end, end_len);
    if (*list)
        (*list)->link = &scan->next;
    *list = scan;
    *out = scan;
    return LN_OK;
}

int ln_reader_scan(struct ln_reader *r, const void *from, size_t from_len, const void *to,
                   size_t to_len, bool reverse, struct ln_scan **out) {
    return ln_scan_open(r, NULL, from, from_len, to, to_len, reverse, out);
}

int ln_reader_scan_heads(struct ln_reader *r, const void *from, size_t from_len, const void *to,
                         size_t to_len, struct ln_scan **out) {
    int rc = ln_scan_open(r, NULL, from, from_len, to, to_len, false, out);
    if (rc == LN_OK)
        (*out)->cache = &r->caches.heads;
    return rc;
}

void ln_scan_drop_iters(struct ln_scan *scans) {
    for (struct ln_scan *scan = scans; scan; scan = scan->next)
        ln_cursor_drop_iter(&scan->cursor);
}

static void detach(struct ln_scan *scan) {
    ln_cursor_drop_iter(&scan->cursor);
    *scan->link = scan->next;
    if (scan->next)
        scan->next->link = scan->link;
    scan->cursor.reader = NULL;
}

void ln_scan_detach_all(struct ln_scan **scans) {
    while (*scans)
        detach(*scans);
}

void ln_scan_close(struct ln_scan *scan) {
    if (scan->cursor.reader)
        detach(scan);
    ln_cursor_free(&scan->cursor);
    free(scan->at.key.data);
    free(scan->origin.key.data);
    free(scan);
}

/* ---- pages */

/* A key; NULL is the end of all keys. */
struct bound {
    const char *key;
    size_t len;
};

static struct bound position(const struct ln_scan *scan) {
    return (struct bound){scan->at.has_key ? scan->at.key.data : NULL, scan->at.len};
}

static struct bound end_of(const struct ln_scan *scan) {
    return (struct bound){scan->has_end ? scan->end : NULL, scan->end_len};
}

static struct bound edge(const struct ln_range_page *page, bool upper) {
    const struct ln_range *r = &page->range;
    return upper ? (struct bound){r->to, r->to_len} : (struct bound){r->from, r->from_len};
}

/* Whether the scan comes to `b` before its end. */
static bool is_before_end(const struct ln_scan *scan, struct bound b) {
    if (!b.key || !scan->has_end)
        return scan->cursor.reverse || b.key;
    int order = ln_key_compare(b.key, b.len, scan->end, scan->end_len);
    return scan->cursor.reverse ? order > 0 : order < 0;
}

static unsigned rows_before(const struct ln_range_page *page, struct bound b) {
    return b.key ? ln_range_page_rank(page, b.key, b.len) : page->count;
}

/* Enters the page at the position. Without one, *limit is where the range without pages ends. */
static struct ln_range_page *enter(struct ln_scan *scan, struct bound *limit) {
    struct ln_range_cache *cache = scan->cache;
    bool reverse = scan->cursor.reverse;
    struct bound at = position(scan);
    const struct ln_range_page *nearest = NULL;
    struct ln_range_page *page = ln_range_cache_find(cache, at.key, at.len, reverse, &nearest);
    if (!page) {
        bool is_near = nearest && is_before_end(scan, edge(nearest, reverse));
        *limit = is_near ? edge(nearest, reverse) : end_of(scan);
        return NULL;
    }
    scan->is_last_page = !is_before_end(scan, edge(page, !reverse));
    unsigned start = rows_before(page, at);
    unsigned stop = scan->is_last_page ? rows_before(page, end_of(scan))
                    : reverse          ? 0
                                       : page->count;
    scan->rest = (struct ln_range_slice){page, reverse ? stop : start, reverse ? start : stop};
    scan->version = cache->version;
    return page;
}

/* Passes rows of the page, and returns the last of them. REQUIRES: it has so many left. */
static int pass(struct ln_scan *scan, unsigned count, struct ln_overlay_row *row) {
    struct ln_range_slice *rest = &scan->rest;
    bool reverse = scan->cursor.reverse;
    size_t shared = rest->page->shared;
    struct ln_overlay_row found =
        ln_range_page_row(rest->page, reverse ? rest->end - count : rest->first + count - 1);
    size_t klen = shared + found.klen;
    if (ln_key_reserve(&scan->at.key, klen + 1 + found.vlen) != LN_OK)
        return -ENOMEM;
    char *at = scan->at.key.data;
    memcpy(at, rest->page->range.from, shared);
    memcpy(at + shared, found.key, found.klen);
    at[klen] = 0;
    memcpy(at + klen + 1, found.value, found.vlen);
    *row = (struct ln_overlay_row){at, klen, at + klen + 1, found.vlen, false};
    scan->at.len = klen + !reverse;
    scan->at.has_key = true;
    if (reverse)
        rest->end -= count;
    else
        rest->first += count;
    scan->cursor.reader->visited++;
    return LN_OK;
}

/* ---- the cursor */

static int place(struct ln_scan *scan, struct bound limit) {
    struct bound at = position(scan);
    return ln_cursor_place(&scan->cursor, at.key, at.len, limit.key, limit.len);
}

static void cut(struct ln_scan *scan, struct ln_overlay_row *row) {
    if (scan->cache == &scan->cursor.reader->caches.heads)
        ln_cut_to_head(row, scan->head);
}

/* Reads rows from the position towards `limit`, and offers them to the cache as a page. The page
 * ends before a row that is too large or cannot be read: the scan reports a failure only if it gets
 * that far. */
static int read_ahead(struct ln_scan *scan, struct bound limit, struct ln_detail *detail) {
    struct ln_cursor *c = &scan->cursor;
    struct ln_range_cache *cache = scan->cache;
    struct ln_overlay_row row;
    size_t count = 0, bytes = 0;
    int rc = place(scan, limit);
    while (rc == LN_OK && (rc = ln_cursor_next(c, count ? NULL : detail, &row)) == LN_OK) {
        bytes += row.vlen;
        cut(scan, &row);
        if (row.klen + row.vlen > LN_RANGE_MAX_ROW) {
            ln_cursor_unread(c);
            break;
        }
        count++;
        if (!ln_range_cache_add(cache, &row, c->reverse) || bytes >= AHEAD_BYTES ||
            (count == FIRST_ROWS && !scan->has_read_ahead))
            break;
    }
    scan->has_read_ahead = true;
    if (count == 0 && rc != LN_EOF)
        return rc;
    struct bound start = position(scan);
    struct bound stop = rc == LN_EOF ? limit : (struct bound){c->last.data, c->last_len};
    struct bound from = c->reverse ? stop : start, to = c->reverse ? start : stop;
    /* Programs test at their start whether a store is empty. That page would copy every write. */
    if (count == 0 && from.len == 0 && !to.key)
        return LN_OK;
    ln_range_cache_commit(
        cache,
        &(struct ln_range){.from = from.key, .from_len = from.len, .to = to.key, .to_len = to.len});
    return LN_OK;
}

static int next_uncached(struct ln_scan *scan, struct ln_detail *detail,
                         struct ln_overlay_row *row) {
    int rc = place(scan, end_of(scan));
    if (rc == LN_OK)
        rc = ln_cursor_next(&scan->cursor, detail, row);
    if (rc != LN_OK)
        return rc;
    cut(scan, row);
    return move_to(scan, row->key, row->klen, !scan->cursor.reverse);
}

/* ---- rows */

/* Enters a page, or decides that the next rows come from the cursor. */
static int find_page(struct ln_scan *scan, struct ln_detail *detail) {
    struct bound limit;
    if (!is_before_end(scan, position(scan)))
        return LN_EOF;
    struct ln_range_page *page = enter(scan, &limit);
    int rc = LN_OK;
    if (page) {
        ln_range_cache_hit(page);
        return LN_OK;
    }
    bool bypasses = scan->at.has_key && ln_fresh_bypasses_cache(&scan->cursor.reader->fresh,
                                                                scan->at.key.data, scan->at.len);
    if (!bypasses && ln_range_cache_begin(scan->cache))
        rc = read_ahead(scan, limit, detail);
    if (rc == LN_OK && !enter(scan, &limit))
        scan->uncached = UNCACHED_ROWS;
    return rc;
}

static void swap_positions(struct ln_scan *scan) {
    struct position at = scan->at;
    scan->at = scan->origin;
    scan->origin = at;
}

static int leave_page(struct ln_scan *scan) {
    struct bound next = edge(scan->rest.page, !scan->cursor.reverse);
    if (!scan->has_left)
        swap_positions(scan);
    scan->has_left = true;
    scan->rest.page = NULL;
    return move_to(scan, next.key, next.len, false);
}

/* Passes at least one row and at most `most`, and returns the last of them. */
static int advance(struct ln_scan *scan, uint64_t most, struct ln_detail *detail,
                   struct ln_overlay_row *row, unsigned *count) {
    struct ln_range_slice *rest = &scan->rest;
    int rc = LN_OK;
    if (scan->version != scan->cache->version)
        rest->page = NULL;
    while (rc == LN_OK && !scan->cursor.snapshot && scan->uncached == 0) {
        if (rest->page && rest->first < rest->end) {
            *count = most < rest->end - rest->first ? (unsigned)most : rest->end - rest->first;
            return pass(scan, *count, row);
        }
        if (rest->page && scan->is_last_page)
            return LN_EOF;
        rc = rest->page ? leave_page(scan) : find_page(scan, detail);
    }
    scan->uncached -= scan->uncached > 0;
    *count = 1;
    return rc == LN_OK ? next_uncached(scan, detail, row) : rc;
}

static int step(struct ln_scan *scan, uint64_t most, struct ln_detail *detail,
                struct ln_overlay_row *row, unsigned *count) {
    if (!scan->cursor.reader)
        return ln_detail_set(detail, -EBADF, "the store is closed");
    scan->has_left = false;
    int rc = scan->ended ? LN_EOF : advance(scan, most, detail, row, count);
    scan->ended = rc == LN_EOF;
    if (rc == LN_OK && !scan->cursor.snapshot)
        ln_usage_count_work(scan->cursor.reader->usage, 1, row->vlen);
    if (rc != LN_OK && scan->has_left) { /* another try must see what is written there meanwhile */
        swap_positions(scan);
        scan->rest.page = NULL;
    }
    return rc == -ENOMEM
               ? ln_disk_note_failure(scan->cursor.reader->disk, detail, "read from", rc, NULL)
               : rc;
}

int ln_scan_next(struct ln_scan *scan, struct ln_detail *detail, struct ln_overlay_row *row) {
    unsigned count;
    return step(scan, 1, detail, row, &count);
}

/* Passes all remaining rows with one search of the cache's directory, if the cache has them. */
static bool skip_cached(struct ln_scan *scan, uint64_t *skipped) {
    const struct ln_cursor *c = &scan->cursor;
    struct bound at = position(scan);
    const struct ln_range rest = {
        .from = at.key, .from_len = at.len, .to = scan->end, .to_len = scan->end_len};
    if (!c->reader || c->snapshot || c->reverse || scan->ended || !scan->has_end ||
        !is_before_end(scan, at))
        return false;
    size_t pages = ln_range_cache_count(scan->cache, &rest, skipped);
    c->reader->visited += pages;
    scan->ended = pages > 0;
    return scan->ended;
}

int ln_scan_skip(struct ln_scan *scan, uint64_t most, struct ln_detail *detail, uint64_t *skipped) {
    struct ln_overlay_row row;
    unsigned count = 0;
    int rc = LN_OK;
    *skipped = 0;
    if (most == UINT64_MAX && skip_cached(scan, skipped))
        return LN_OK;
    while (*skipped < most && (rc = step(scan, most - *skipped, detail, &row, &count)) == LN_OK)
        *skipped += count;
    return rc == LN_EOF ? LN_OK : rc;
}
