/* The engine as a source of a cursor: its iterator without the store's own rows, and the ranges in
 * which it has only tombstones. */
#include "cursor.h"

#include "clock.h"

#include <assert.h>
#include <errno.h>

enum { TOMBSTONE_NS = 100, BYTE_NS = 4 }; /* an engine takes about so long to pass one */

int64_t ln_scan_slow_move = 20000;

int ln_cursor_iter_row(struct ln_cursor *c, struct ln_detail *detail, struct ln_overlay_row *row) {
    if (c->iter_ended)
        return LN_EOF;
    assert(c->iter);
    int rc = c->iter->ops->iter_row(c->iter, detail, row);
    if (rc == LN_OK) {
        size_t skip = ln_stored_skip(row->key, row->klen);
        row->key += skip;
        row->klen -= skip;
    }
    return rc;
}

/* Passes over our own rows. */
static int settle_iter(struct ln_cursor *c, struct ln_detail *detail) {
    const struct ln_engine_ops *ops = c->iter->ops;
    struct ln_overlay_row row;
    int rc = ops->iter_row(c->iter, detail, &row);
    c->iter_ended = rc == LN_EOF;
    if (rc != LN_OK)
        return rc == LN_EOF ? LN_OK : rc;
    if (!ln_is_system(row.key, row.klen))
        return LN_OK;
    if (c->reverse)
        ops->iter_seek_before(c->iter, LN_SYSTEM_START, 2);
    else
        ops->iter_seek(c->iter, LN_SYSTEM_END, 3);
    rc = ops->iter_row(c->iter, detail, &row);
    c->iter_ended = rc == LN_EOF;
    return rc == LN_EOF ? LN_OK : rc;
}

/* Moves to the row just before key, if key is that row's key and a zero byte. LevelDB's own way
 * back first goes forward to the next row, over all tombstones between. */
static bool seek_predecessor(struct ln_engine_iter *iter, const char *key, size_t klen) {
    struct ln_overlay_row row;
    if (klen == 0 || key[klen - 1] != 0)
        return false;
    iter->ops->iter_seek(iter, key, klen - 1);
    return iter->ops->iter_row(iter, NULL, &row) == LN_OK &&
           ln_key_compare(row.key, row.klen, key, klen - 1) == 0;
}

/* To key, or before it. NULL is the end of all keys. */
static int seek_iter(struct ln_cursor *c, const char *key, size_t klen, struct ln_detail *detail) {
    const struct ln_engine_ops *ops = c->iter->ops;
    const char *stored = NULL;
    size_t len = 0;
    if (c->reverse ? key && klen == 0 : !key) {
        c->iter_ended = true;
        return LN_OK;
    }
    if (key && ln_stored_key(&c->key, key, klen, &stored, &len) != LN_OK)
        return -ENOMEM;
    if (!key)
        ops->iter_last(c->iter);
    else if (!c->reverse)
        ops->iter_seek(c->iter, stored, len);
    else if (!seek_predecessor(c->iter, stored, len))
        ops->iter_seek_before(c->iter, stored, len);
    return settle_iter(c, detail);
}

static int step_iter(struct ln_cursor *c, struct ln_detail *detail) {
    if (c->reverse)
        c->iter->ops->iter_prev(c->iter);
    else
        c->iter->ops->iter_next(c->iter);
    return settle_iter(c, detail);
}

/* NULL: this cursor has none. A layer hides what its flush changes until the epoch ends. */
static struct ln_gaps *engine_gaps(const struct ln_cursor *c) {
    struct ln_reader *r = c->reader;
    if (c->snapshot || r->host.sim || !r->disk->ops->durable)
        return NULL;
    return ln_caches_engine_gaps(&r->caches, ln_layers_epoch(r->layers));
}

/* An engine does not report the tombstones that it passes; only the time shows them. A move that
 * was slow is therefore repeated: a read from disk is fast the second time, and they are not. */
static int probe_gap(struct ln_cursor *c, struct ln_gaps *gaps, const char *key, size_t klen,
                     struct ln_detail *detail) {
    struct ln_overlay_row row = {0};
    int64_t start = ln_clock_nanoseconds(CLOCK_MONOTONIC);
    int rc = seek_iter(c, key, klen, detail);
    c->moved_at = ln_clock_nanoseconds(CLOCK_MONOTONIC);
    int64_t time = c->moved_at - start;
    if (rc != LN_OK || time < ln_scan_slow_move)
        return rc;
    rc = ln_cursor_iter_row(c, detail, &row);
    if (rc != LN_OK && rc != LN_EOF)
        return rc;
    c->cost += (uint64_t)time / TOMBSTONE_NS;
    ln_cursor_add_gap(c, gaps, key, klen, row.key, row.klen, rc == LN_OK, 0);
    return LN_OK;
}

int ln_cursor_move_iter(struct ln_cursor *c, const char *key, size_t klen, bool adjacent,
                        struct ln_detail *detail) {
    struct ln_gaps *gaps = engine_gaps(c);
    const struct ln_range *gap =
        gaps && gaps->count > 0 ? ln_gaps_find(gaps, key, klen, c->reverse) : NULL;
    c->on_iter = false;
    if (gap) /* it ends at a row of the engine, so no tombstone is left to pass */
        return c->reverse ? seek_iter(c, gap->from, gap->from_len, detail)
                          : seek_iter(c, gap->to, gap->to_len, detail);
    /* A step is timed from the end of the move before it, which saves a reading of the clock. The
     * caller's time then counts too, but a probe tells the two apart. */
    int64_t start = gaps && !adjacent ? ln_clock_nanoseconds(CLOCK_MONOTONIC) : c->moved_at;
    int rc = adjacent ? step_iter(c, detail) : seek_iter(c, key, klen, detail);
    if (rc != LN_OK || !gaps)
        return rc;
    c->moved_at = ln_clock_nanoseconds(CLOCK_MONOTONIC);
    struct ln_overlay_row row = {0};
    int64_t time = c->moved_at - start;
    if (time < ln_scan_slow_move)
        return LN_OK;
    /* a long value explains a slow move, and would be decompressed twice */
    (void)ln_cursor_iter_row(c, NULL, &row);
    return time >= (int64_t)row.vlen * BYTE_NS ? probe_gap(c, gaps, key, klen, detail) : LN_OK;
}

void ln_cursor_add_gap(struct ln_cursor *c, struct ln_gaps *gaps, const char *start,
                       size_t start_len, const char *stop, size_t stop_len, bool is_row,
                       uint64_t cost) {
    struct ln_range gap = {.from = start, .from_len = start_len, .to = stop, .to_len = stop_len};
    if (c->reverse) {
        if (ln_key_copy(&c->key, stop, stop_len) != LN_OK)
            return;
        gap = (struct ln_range){
            .from = c->key.data, .from_len = stop_len + is_row, .to = start, .to_len = start_len};
    }
    ln_gaps_add(gaps, &gap, cost);
}
