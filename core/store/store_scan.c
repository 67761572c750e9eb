/* Scans, which merge the overlays and the engine, in both directions; and snapshots. */
#include "store_impl.h"

#include <assert.h>
#include <errno.h>
#include <stdlib.h>
#include <string.h>
#include <time.h>

enum {
    LAYERS = LN_STORE_FROZEN + LN_STORE_KEPT + 2,
    PROBE_ROWS = 320,   /* more than are deleted between two probes */
    JUMP_COST = 8,      /* a jump over a gap takes as long as so many steps */
    TOMBSTONE_NS = 100, /* an engine takes about so long to pass one */
};

unsigned ln_scan_gap_rows = 32;
int64_t ln_scan_slow_move = 20000;

/* A cursor over ordered sources, the newest first, the engine last. Each stands on its first row
 * not yet passed, or on the row handed out last (on). Where a source has changed since, its place
 * is found again from the last key. */
struct ln_scan {
    struct ln_store *store;       /* NULL: closed before us */
    struct ln_snapshot *snapshot; /* or NULL: the store as it is */
    struct ln_scan *next;
    struct ln_scan **link; /* what points to us in our owner's list */
    struct source {
        const struct ln_layer *layer;
        struct ln_overlay_cursor at;
        uint64_t version;
        bool on;
    } layers[LAYERS];
    size_t count;
    struct ln_engine_iter *iter;
    bool on_iter, iter_ended;
    bool skipped;   /* a source went past a range that a newer one has deleted */
    uint64_t epoch; /* of the owner, that the sources belong to */
    bool reverse, started, ended;
    struct ln_key key; /* scratch */
    char *last;        /* forward: seek from here; reverse: before here. The last row is passed */
    size_t last_len, last_cap;
    bool has_last;        /* else: from the end of all rows backwards */
    uint64_t cost;        /* of the step in progress: deleted rows passed, or their equivalent */
    struct ln_key origin; /* `last` as that step began, if it has moved on since */
    size_t origin_len;
    bool moved, has_origin;
    size_t end_len;
    bool has_end;
    char end[]; /* the bound that is walked towards: exclusive forward, inclusive backwards */
};

/* ---- open, close */

static int scan_new(struct ln_store *s, struct ln_snapshot *snapshot, const void *start,
                    size_t start_len, const void *end, size_t end_len, bool reverse,
                    struct ln_scan **out) {
    struct ln_scan *scan = calloc(1, sizeof *scan + end_len);
    if (!scan)
        return -ENOMEM;
    scan->last_cap = start_len + 64; /* the keys that follow are often a little longer */
    scan->last = malloc(scan->last_cap);
    if (!scan->last) {
        free(scan);
        return -ENOMEM;
    }
    if (start && start_len)
        memcpy(scan->last, start, start_len);
    scan->last_len = start_len;
    scan->has_last = start != NULL;
    scan->has_end = end != NULL;
    scan->end_len = end_len;
    if (end && end_len)
        memcpy(scan->end, end, end_len);
    struct ln_scan **list = snapshot ? &snapshot->scans : &s->scans;
    scan->reverse = reverse;
    scan->store = s;
    scan->snapshot = snapshot;
    scan->next = *list;
    scan->link = list;
    if (*list)
        (*list)->link = &scan->next;
    *list = scan;
    *out = scan;
    return LN_OK;
}

static int scan_open(struct ln_store *s, struct ln_snapshot *snapshot, const void *from,
                     size_t from_len, const void *to, size_t to_len, bool reverse,
                     struct ln_scan **out) {
    if (!to)
        to_len = 0;
    return reverse ? scan_new(s, snapshot, to, to_len, from, from_len, true, out)
                   : scan_new(s, snapshot, from, from_len, to, to_len, false, out);
}

int ln_store_scan(struct ln_store *s, const void *from, size_t from_len, const void *to,
                  size_t to_len, bool reverse, struct ln_scan **out) {
    return scan_open(s, NULL, from, from_len, to, to_len, reverse, out);
}

void ln_scan_drop_iter(struct ln_scan *scan) {
    if (scan->iter)
        scan->iter->ops->iter_close(scan->iter);
    scan->iter = NULL;
    scan->started = false;
}

void ln_scan_drop_iters(struct ln_scan *scans) {
    for (struct ln_scan *scan = scans; scan; scan = scan->next)
        ln_scan_drop_iter(scan);
}

static void detach(struct ln_scan *scan) {
    ln_scan_drop_iter(scan);
    *scan->link = scan->next;
    if (scan->next)
        scan->next->link = scan->link;
    scan->store = NULL;
    scan->snapshot = NULL;
}

void ln_scan_detach_all(struct ln_scan **scans) {
    while (*scans)
        detach(*scans);
}

void ln_scan_close(struct ln_scan *scan) {
    if (scan->store)
        detach(scan);
    free(scan->key.data);
    free(scan->origin.data);
    free(scan->last);
    free(scan);
}

/* ---- the sources */

static void place_node(struct ln_scan *scan, struct source *source) {
    const struct ln_overlay *rows = &source->layer->rows;
    source->version = rows->version;
    source->on = false;
    if (!scan->reverse)
        source->at = ln_overlay_seek(rows, scan->last, scan->last_len);
    else if (scan->has_last)
        source->at = ln_overlay_seek_before(rows, scan->last, scan->last_len);
    else
        source->at = ln_overlay_last(rows);
}

static void step_node(struct ln_scan *scan, struct source *source) {
    source->on = false;
    if (scan->reverse)
        ln_overlay_prev(&source->at);
    else
        ln_overlay_next(&source->at);
}

/* Passes over our own rows. */
static int settle_iter(struct ln_scan *scan, struct ln_detail *detail) {
    const struct ln_engine_ops *ops = scan->iter->ops;
    struct ln_overlay_row row;
    int rc = ops->iter_row(scan->iter, detail, &row);
    scan->iter_ended = rc == LN_EOF;
    if (rc != LN_OK)
        return rc == LN_EOF ? LN_OK : rc;
    if (!ln_is_system(row.key, row.klen))
        return LN_OK;
    if (scan->reverse)
        ops->iter_seek_before(scan->iter, LN_SYSTEM_START, 2);
    else
        ops->iter_seek(scan->iter, LN_SYSTEM_END, 3);
    rc = ops->iter_row(scan->iter, detail, &row);
    scan->iter_ended = rc == LN_EOF;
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
static int seek_iter(struct ln_scan *scan, const char *key, size_t klen, struct ln_detail *detail) {
    const struct ln_engine_ops *ops = scan->iter->ops;
    const char *stored = NULL;
    size_t len = 0;
    if (scan->reverse ? key && klen == 0 : !key) {
        scan->iter_ended = true;
        return LN_OK;
    }
    if (key && ln_stored_key(&scan->key, key, klen, &stored, &len) != LN_OK)
        return -ENOMEM;
    if (!key)
        ops->iter_last(scan->iter);
    else if (!scan->reverse)
        ops->iter_seek(scan->iter, stored, len);
    else if (!seek_predecessor(scan->iter, stored, len))
        ops->iter_seek_before(scan->iter, stored, len);
    return settle_iter(scan, detail);
}

static int step_iter(struct ln_scan *scan, struct ln_detail *detail) {
    if (scan->reverse)
        scan->iter->ops->iter_prev(scan->iter);
    else
        scan->iter->ops->iter_next(scan->iter);
    return settle_iter(scan, detail);
}

/* ---- gaps. Deleted rows stay as tombstones until they are flushed and compacted. A queue's scan
 * would walk over all of them each time, so the ranges that they fill are remembered. */

/* Where the scan goes on. NULL: from the end of all keys backwards. */
static const char *position(const struct ln_scan *scan) {
    return scan->has_last || !scan->reverse ? scan->last : NULL;
}

static int copy_key(struct ln_key *to, const char *key, size_t klen) {
    if (klen >= to->cap) {
        char *data = realloc(to->data, klen + 64);
        if (!data)
            return -ENOMEM;
        *to = (struct ln_key){data, klen + 64};
    }
    if (klen)
        memcpy(to->data, key, klen);
    to->data[klen] = 0;
    return LN_OK;
}

/* There is no row from the position `start` to `stop`: a row's key, or else the scan's end. */
static void add_gap(struct ln_scan *scan, struct ln_gaps *gaps, const char *start, size_t start_len,
                    const char *stop, size_t stop_len, bool is_row, uint64_t cost) {
    struct ln_range gap = {.from = start, .from_len = start_len, .to = stop, .to_len = stop_len};
    if (scan->reverse) {
        if (copy_key(&scan->key, stop, stop_len) != LN_OK)
            return;
        gap = (struct ln_range){.from = scan->key.data,
                                .from_len = stop_len + is_row,
                                .to = start,
                                .to_len = start_len};
    }
    ln_gaps_add(gaps, &gap, cost);
}

/* NULL: this scan has none. A layer hides what its flush changes until the epoch ends. */
static struct ln_gaps *engine_gaps(const struct ln_scan *scan) {
    struct ln_store *s = scan->store;
    if (scan->snapshot || s->sim || !s->ops->durable)
        return NULL;
    if (s->engine_gaps_epoch != s->epoch)
        ln_gaps_clear(&s->engine_gaps);
    s->engine_gaps_epoch = s->epoch;
    return &s->engine_gaps;
}

static int64_t clock_now(void) {
    struct timespec t;
    (void)clock_gettime(CLOCK_MONOTONIC, &t);
    return (int64_t)t.tv_sec * LN_SECOND + t.tv_nsec;
}

static int row_of(struct ln_scan *scan, size_t i, struct ln_detail *detail,
                  struct ln_overlay_row *row);

/* An engine does not report the tombstones that it passes; only the time shows them. A move that
 * was slow is therefore repeated: a read from disk is fast the second time, and they are not. */
static int probe_gap(struct ln_scan *scan, struct ln_gaps *gaps, const char *key, size_t klen,
                     struct ln_detail *detail) {
    struct ln_overlay_row row = {0};
    int64_t start = clock_now();
    int rc = seek_iter(scan, key, klen, detail);
    int64_t time = clock_now() - start;
    if (rc != LN_OK || time < ln_scan_slow_move)
        return rc;
    rc = row_of(scan, scan->count, detail, &row);
    if (rc != LN_OK && rc != LN_EOF)
        return rc;
    scan->cost += (uint64_t)time / TOMBSTONE_NS;
    add_gap(scan, gaps, key, klen, row.key, row.klen, rc == LN_OK, 0);
    return LN_OK;
}

/* Moves the engine's iterator to a position; adjacent: it stands on the row just passed. */
static int move_iter(struct ln_scan *scan, const char *key, size_t klen, bool adjacent,
                     struct ln_detail *detail) {
    struct ln_gaps *gaps = engine_gaps(scan);
    const struct ln_range *gap =
        gaps && gaps->count > 0 ? ln_gaps_find(gaps, key, klen, scan->reverse) : NULL;
    scan->on_iter = false;
    if (gap) /* it ends at a row of the engine, so no tombstone is left to pass */
        return scan->reverse ? seek_iter(scan, gap->from, gap->from_len, detail)
                             : seek_iter(scan, gap->to, gap->to_len, detail);
    int64_t start = gaps ? clock_now() : 0;
    int rc = adjacent ? step_iter(scan, detail) : seek_iter(scan, key, klen, detail);
    if (rc == LN_OK && gaps && clock_now() - start >= ln_scan_slow_move)
        return probe_gap(scan, gaps, key, klen, detail);
    return rc;
}

static int place_all(struct ln_scan *scan, struct ln_detail *detail) {
    for (size_t i = 0; i < scan->count; i++)
        place_node(scan, &scan->layers[i]);
    scan->skipped = false;
    return scan->iter ? move_iter(scan, position(scan), scan->last_len, false, detail) : LN_OK;
}

/* Whether memory has all that is still to come. */
static bool needs_no_engine(const struct ln_scan *scan) {
    if (scan->snapshot || !scan->has_last || !scan->has_end)
        return false;
    return scan->reverse
               ? ln_store_has_all(scan->store, scan->end, scan->end_len, scan->last, scan->last_len)
               : ln_store_has_all(scan->store, scan->last, scan->last_len, scan->end,
                                  scan->end_len);
}

static int open_engine(struct ln_scan *scan) {
    struct ln_store *s = scan->store;
    scan->on_iter = false;
    scan->iter_ended = needs_no_engine(scan);
    if (scan->iter_ended) {
        for (size_t i = s->flushed_count; i > 0; i--)
            scan->layers[scan->count++].layer = s->flushed[i - 1];
        if (s->warm)
            scan->layers[scan->count++].layer = s->warm;
        return LN_OK;
    }
    scan->iter = s->ops->iter_open(s->engine, scan->snapshot ? scan->snapshot->engine : NULL);
    return scan->iter ? LN_OK : -ENOMEM;
}

static int open_sources(struct ln_scan *scan, struct ln_detail *detail) {
    struct ln_store *s = scan->store;
    struct ln_snapshot *snapshot = scan->snapshot;
    ln_scan_drop_iter(scan);
    if (snapshot && !snapshot->engine)
        return ln_detail_set(detail, -ESTALE,
                             "the disk was full, and the engine was opened anew: its snapshots are "
                             "gone");
    if (!s->engine)
        return s->full;
    scan->count = 0;
    if (!snapshot)
        scan->layers[scan->count++].layer = s->active;
    for (size_t i = 0; snapshot && i < snapshot->count; i++)
        scan->layers[scan->count++].layer = snapshot->layers[i];
    for (size_t i = s->frozen_count; !snapshot && i > 0; i--)
        scan->layers[scan->count++].layer = s->frozen[i - 1];
    int rc = open_engine(scan);
    if (rc == LN_OK)
        rc = place_all(scan, detail);
    scan->epoch = snapshot ? snapshot->epoch : s->epoch;
    scan->started = rc == LN_OK;
    return rc;
}

/* Brings all sources to the first row not yet passed. */
static int advance(struct ln_scan *scan, struct ln_detail *detail) {
    uint64_t epoch = scan->snapshot ? scan->snapshot->epoch : scan->store->epoch;
    if (!scan->started || scan->epoch != epoch)
        return open_sources(scan, detail);
    for (size_t i = 0; i < scan->count; i++) {
        struct source *source = &scan->layers[i];
        bool changed = source->version != source->layer->rows.version;
        if (changed && scan->skipped) /* a range that was rolled back gives its rows back */
            return place_all(scan, detail);
        if (changed)
            place_node(scan, source);
        else if (source->on)
            step_node(scan, source);
    }
    return scan->on_iter ? move_iter(scan, scan->last, scan->last_len, true, detail) : LN_OK;
}

/* ---- the merge */

/* The row of source i; the engine is the last one. LN_EOF at its end. */
static int row_of(struct ln_scan *scan, size_t i, struct ln_detail *detail,
                  struct ln_overlay_row *row) {
    if (i < scan->count) {
        struct source *source = &scan->layers[i];
        const struct ln_overlay_node *node = ln_overlay_at(&source->at);
        if (!node)
            return LN_EOF;
        *row = ln_overlay_row(&source->layer->rows, node);
        return LN_OK;
    }
    if (scan->iter_ended)
        return LN_EOF;
    assert(scan->iter);
    int rc = scan->iter->ops->iter_row(scan->iter, detail, row);
    if (rc == LN_OK) {
        size_t skip = ln_stored_skip(row->key, row->klen);
        row->key += skip;
        row->klen -= skip;
    }
    return rc;
}

static void set_on(struct ln_scan *scan, size_t i, bool on) {
    *(i < scan->count ? &scan->layers[i].on : &scan->on_iter) = on;
}

/* Moves source i past a range that a newer layer has deleted. */
static int skip_range(struct ln_scan *scan, size_t i, const struct ln_range *r,
                      struct ln_detail *detail) {
    const char *key = scan->reverse ? r->from : r->to;
    size_t klen = scan->reverse ? r->from_len : r->to_len;
    scan->skipped = true;
    if (i < scan->count) {
        const struct ln_overlay *rows = &scan->layers[i].layer->rows;
        scan->layers[i].at = !key            ? (struct ln_overlay_cursor){0}
                             : scan->reverse ? ln_overlay_seek_before(rows, key, klen)
                                             : ln_overlay_seek(rows, key, klen);
        return LN_OK;
    }
    if (key)
        return move_iter(scan, key, klen, false, detail);
    scan->iter_ended = true;
    return LN_OK;
}

/* As long as source i stands in a range that a newer layer has deleted, moves it; or its own layer,
 * where that has written nothing there since. */
static int uncover(struct ln_scan *scan, size_t i, struct ln_detail *detail,
                   struct ln_overlay_row *row) {
    int rc = row_of(scan, i, detail, row);
    for (size_t newer = 0; rc == LN_OK && newer <= i && newer < scan->count;) {
        const struct ln_range *r =
            ln_overlay_covering(&scan->layers[newer].layer->rows, row->key, row->klen);
        if (!r || (newer == i && r->written)) {
            newer++;
            continue;
        }
        rc = skip_range(scan, i, r, detail);
        if (rc == LN_OK)
            rc = row_of(scan, i, detail, row);
        newer = 0;
    }
    return rc;
}

/* The row that comes first; of equal keys the newest one. LN_EOF where all sources are done. */
static int pick(struct ln_scan *scan, struct ln_detail *detail, struct ln_overlay_row *row) {
    bool any = false;
    for (size_t i = 0; i <= scan->count; i++) {
        struct ln_overlay_row candidate;
        int rc = uncover(scan, i, detail, &candidate);
        if (rc == LN_EOF)
            continue;
        if (rc != LN_OK)
            return rc;
        int order = any ? ln_key_compare(candidate.key, candidate.klen, row->key, row->klen) : 0;
        if (scan->reverse)
            order = -order;
        if (any && order > 0)
            continue;
        if (!any || order < 0) { /* the others are not it after all */
            for (size_t k = 0; k < i; k++)
                set_on(scan, k, false);
            *row = candidate;
            any = true;
        }
        set_on(scan, i, true);
    }
    return any ? LN_OK : LN_EOF;
}

/* Remembers where to go on: at key, or with `after` at the smallest key after it, which is it and a
 * zero byte. */
static int remember(struct ln_scan *scan, const char *key, size_t klen, bool after) {
    size_t need = klen + 1;
    if (need > scan->last_cap) {
        char *last = realloc(scan->last, need * 2);
        if (!last)
            return -ENOMEM;
        scan->last = last;
        scan->last_cap = need * 2;
    }
    if (klen)
        memcpy(scan->last, key, klen);
    scan->last[klen] = 0;
    scan->last_len = klen + after;
    scan->has_last = true;
    return LN_OK;
}

static bool past_end(const struct ln_scan *scan, const struct ln_overlay_row *row) {
    if (!scan->has_end)
        return false;
    int order = ln_key_compare(row->key, row->klen, scan->end, scan->end_len);
    return scan->reverse ? order < 0 : order >= 0;
}

static int keep_origin(struct ln_scan *scan) {
    if (scan->moved)
        return LN_OK;
    int rc = copy_key(&scan->origin, scan->last, scan->last_len);
    scan->origin_len = scan->last_len;
    scan->has_origin = position(scan) != NULL;
    scan->moved = rc == LN_OK;
    return rc;
}

/* If the position lies in a known gap, moves it to the gap's end. LN_EOF: the scan ends there. */
static int jump(struct ln_scan *scan, struct ln_detail *detail) {
    struct ln_store *s = scan->store;
    const struct ln_range *gap =
        scan->snapshot || s->gaps.count == 0
            ? NULL
            : ln_gaps_find(&s->gaps, position(scan), scan->last_len, scan->reverse);
    if (!gap)
        return LN_OK;
    const char *key = scan->reverse ? gap->from : gap->to;
    size_t klen = scan->reverse ? gap->from_len : gap->to_len;
    int order = key && scan->has_end ? ln_key_compare(key, klen, scan->end, scan->end_len) : 0;
    scan->cost += JUMP_COST;
    if (!key || (scan->has_end && (scan->reverse ? order <= 0 : order >= 0)))
        return LN_EOF;
    if (keep_origin(scan) != LN_OK || remember(scan, key, klen, false) != LN_OK)
        return -ENOMEM;
    return scan->started ? place_all(scan, detail) : LN_OK;
}

static int find_row(struct ln_scan *scan, struct ln_detail *detail, struct ln_overlay_row *row) {
    int rc = scan->started ? LN_OK : jump(scan, detail);
    while (rc == LN_OK) {
        rc = advance(scan, detail);
        if (rc == LN_OK)
            rc = pick(scan, detail, row);
        if (rc == LN_OK && past_end(scan, row))
            rc = LN_EOF;
        if (rc != LN_OK || !row->deleted)
            break;
        scan->cost++;
        scan->store->skipped++;
        if (keep_origin(scan) != LN_OK ||
            remember(scan, row->key, row->klen, !scan->reverse) != LN_OK)
            return -ENOMEM;
        rc = jump(scan, detail);
    }
    return rc;
}

/* The step has found no row from its origin to `row`; NULL: to the scan's end. */
static void learn(struct ln_scan *scan, const struct ln_overlay_row *row) {
    if (scan->snapshot || scan->cost < ln_scan_gap_rows || keep_origin(scan) != LN_OK)
        return;
    const char *end = scan->has_end ? scan->end : NULL;
    add_gap(scan, &scan->store->gaps, scan->has_origin ? scan->origin.data : NULL, scan->origin_len,
            row ? row->key : end, row ? row->klen : scan->end_len, row != NULL, scan->cost);
}

static int step(struct ln_scan *scan, struct ln_detail *detail, struct ln_overlay_row *row) {
    scan->cost = 0;
    scan->moved = false;
    int rc = find_row(scan, detail, row);
    if (rc == LN_OK || rc == LN_EOF)
        learn(scan, rc == LN_OK ? row : NULL);
    if (rc == LN_OK)
        rc = remember(scan, row->key, row->klen, !scan->reverse);
    if (rc != LN_OK && scan->moved) { /* another try must see what is written there meanwhile */
        memcpy(scan->last, scan->origin.data, scan->origin_len); /* it was there before */
        scan->last_len = scan->origin_len;
        scan->has_last = scan->has_origin;
    }
    return rc;
}

int ln_scan_next(struct ln_scan *scan, struct ln_detail *detail, struct ln_overlay_row *row) {
    struct ln_overlay_row found;
    struct ln_detail cause;
    cause.text[0] = 0;
    if (!scan->store)
        return ln_detail_set(detail, -EBADF, "the store is closed");
    if (scan->ended)
        return LN_EOF;
    int rc = step(scan, &cause, &found);
    if (rc == LN_OK) {
        *row = found;
        return LN_OK;
    }
    scan->ended = rc == LN_EOF;
    ln_scan_drop_iter(scan); /* another try starts from the last key */
    if (rc == -ESTALE)
        ln_detail_set(detail, rc, "%s", cause.text);
    else if (rc != LN_EOF)
        ln_store_fail(scan->store, detail, "read from", rc, cause.text);
    return rc;
}

/* Moves over at most PROBE_ROWS tombstones, and returns their number; *last is the last of them. */
static unsigned pass_tombstones(const struct ln_overlay *rows, struct ln_overlay_cursor at,
                                void (*move)(struct ln_overlay_cursor *),
                                struct ln_overlay_row *last) {
    unsigned count = 0;
    for (; count < PROBE_ROWS && ln_overlay_at(&at); move(&at), count++) {
        struct ln_overlay_row row = ln_overlay_row(rows, ln_overlay_at(&at));
        if (!row.deleted)
            break;
        *last = row;
    }
    return count;
}

void ln_store_probe_gap(struct ln_store *s, const char *key, size_t klen) {
    const struct ln_overlay *rows = &s->active->rows;
    struct ln_overlay_row first = {.key = key, .klen = klen}, last = first, row;
    struct ln_scan *scan;
    unsigned count =
        pass_tombstones(rows, ln_overlay_seek_before(rows, key, klen), ln_overlay_prev, &first);
    if (count < ln_scan_gap_rows) { /* they may be deleted from the last to the first */
        struct ln_overlay_cursor at = ln_overlay_seek(rows, key, klen);
        if (!ln_overlay_at(&at))
            return;
        first = ln_overlay_row(rows, ln_overlay_at(&at));
        count = pass_tombstones(rows, at, ln_overlay_next, &last);
    }
    if (count < ln_scan_gap_rows ||
        ln_store_scan(s, first.key, first.klen, last.key, last.klen, false, &scan) != LN_OK)
        return;
    (void)ln_scan_next(scan, NULL, &row);
    ln_scan_close(scan);
}

/* ---- snapshots */

int ln_store_snapshot(struct ln_store *s, struct ln_detail *detail, struct ln_snapshot **out) {
    int rc = LN_OK;
    if (s->logged && s->dirty)
        return ln_detail_set(detail, -EINVAL,
                             "a snapshot in the middle of an entry: advance first");
    if (!s->engine)
        return ln_detail_set(detail, s->full, "%s", s->failure.text);
    ln_store_take_back(s);
    struct ln_snapshot *snapshot = calloc(1, sizeof *snapshot);
    if (!snapshot)
        return ln_detail_set(detail, -ENOMEM, "no memory for a snapshot");
    snapshot->engine = s->ops->snapshot(s->engine);
    if (!snapshot->engine)
        rc = ln_detail_set(detail, -ENOMEM, "no memory for a snapshot");
    else if (!ln_layer_empty(s->active) && (rc = ln_store_seal(s)) != LN_OK)
        ln_detail_set(detail, rc,
                      rc == -EAGAIN ? "too many snapshots while the flush is behind: wait for one"
                                    : "no memory for a snapshot");
    if (rc != LN_OK) {
        if (snapshot->engine)
            s->ops->release(s->engine, snapshot->engine);
        free(snapshot);
        return rc;
    }
    for (size_t i = s->frozen_count; i > 0; i--) {
        snapshot->layers[snapshot->count++] = s->frozen[i - 1];
        s->frozen[i - 1]->owners++;
    }
    snapshot->number = snapshot->count ? snapshot->layers[0]->number : 0;
    snapshot->index = s->index;
    snapshot->store = s;
    snapshot->next = s->snapshots;
    snapshot->link = &s->snapshots;
    if (s->snapshots)
        s->snapshots->link = &snapshot->next;
    s->snapshots = snapshot;
    (void)ln_store_kick(s);
    *out = snapshot;
    return LN_OK;
}

static void release_layers(struct ln_snapshot *snapshot) {
    for (size_t i = 0; i < snapshot->count; i++)
        ln_layer_release(snapshot->store, snapshot->layers[i]);
    snapshot->count = 0;
    snapshot->number = 0;
    snapshot->epoch++;
}

/* Between this flush and the next one, the engine is what the snapshot has to show. */
void ln_snapshots_settle(struct ln_store *s, uint64_t number) {
    for (struct ln_snapshot *n = s->snapshots; n; n = n->next) {
        if (n->number != number || !n->engine)
            continue;
        struct ln_engine_snapshot *engine = s->ops->snapshot(s->engine);
        if (!engine)
            continue; /* it keeps the layers, then */
        ln_scan_drop_iters(n->scans);
        s->ops->release(s->engine, n->engine);
        n->engine = engine;
        release_layers(n);
    }
}

void ln_snapshots_lose(struct ln_store *s) {
    for (struct ln_snapshot *n = s->snapshots; n; n = n->next) {
        ln_scan_drop_iters(n->scans);
        if (n->engine)
            s->ops->release(s->engine, n->engine);
        n->engine = NULL;
        release_layers(n);
    }
}

void ln_snapshot_detach(struct ln_snapshot *snapshot) {
    struct ln_store *s = snapshot->store;
    ln_scan_detach_all(&snapshot->scans);
    if (snapshot->engine)
        s->ops->release(s->engine, snapshot->engine);
    release_layers(snapshot);
    *snapshot->link = snapshot->next;
    if (snapshot->next)
        snapshot->next->link = snapshot->link;
    snapshot->store = NULL;
}

void ln_snapshot_close(struct ln_snapshot *snapshot) {
    if (snapshot->store)
        ln_snapshot_detach(snapshot);
    free(snapshot);
}

uint64_t ln_snapshot_applied(const struct ln_snapshot *snapshot) {
    return snapshot->index;
}

int ln_snapshot_scan(struct ln_snapshot *snapshot, const void *from, size_t from_len,
                     const void *to, size_t to_len, bool reverse, struct ln_scan **out) {
    if (!snapshot->store)
        return -EBADF;
    return scan_open(snapshot->store, snapshot, from, from_len, to, to_len, reverse, out);
}

int ln_snapshot_get(struct ln_snapshot *snapshot, const void *key, size_t klen,
                    struct ln_detail *detail, struct ln_value *value) {
    struct ln_store *s = snapshot->store;
    struct ln_overlay_row row;
    const char *stored;
    char *owned = NULL;
    size_t stored_len, len = 0;
    if (!s)
        return ln_detail_set(detail, -EBADF, "the store is closed");
    if (!snapshot->engine)
        return ln_detail_set(detail, -ESTALE,
                             "the disk was full, and the engine was opened anew: its snapshots are "
                             "gone");
    for (size_t i = 0; i < snapshot->count; i++)
        if (ln_overlay_get(&snapshot->layers[i]->rows, key, klen, &row)) {
            if (row.deleted)
                return -ENOENT;
            *value = (struct ln_value){.data = row.value, .len = row.vlen};
            return LN_OK;
        }
    struct ln_detail cause = {{0}};
    int rc = ln_stored_key(&s->key, key, klen, &stored, &stored_len);
    if (rc == LN_OK)
        rc = s->ops->get(s->engine, snapshot->engine, stored, stored_len, &cause, &owned, &len);
    if (rc == LN_OK)
        *value = (struct ln_value){.data = owned, .len = len, .owned = owned};
    else if (rc != -ENOENT)
        ln_store_fail(s, detail, "read from", rc, cause.text);
    return rc;
}
