/* Deleted rows stay as tombstones until they are flushed and compacted. A cursor at the head of a
 * queue would step over all of them each time, so the ranges that they fill are remembered. */
#include "cursor.h"

#include <errno.h>
#include <string.h>

enum {
    PROBE_ROWS = 320, /* more than are deleted between two probes */
    JUMP_COST = 8,    /* a jump over a gap takes as long as so many steps */
};

unsigned ln_scan_gap_rows = 32;

static int keep_origin(struct ln_cursor *c) {
    if (c->moved)
        return LN_OK;
    int rc = ln_key_copy(&c->origin, c->last.data, c->last_len);
    c->origin_len = c->last_len;
    c->has_origin = ln_cursor_position(c) != NULL;
    c->moved = rc == LN_OK;
    return rc;
}

/* If the position lies in a known gap, moves it to the gap's end. LN_EOF: the cursor ends there. */
static int jump(struct ln_cursor *c, struct ln_detail *detail) {
    struct ln_reader *r = c->reader;
    const struct ln_range *gap =
        c->snapshot || r->caches.gaps.count == 0
            ? NULL
            : ln_gaps_find(&r->caches.gaps, ln_cursor_position(c), c->last_len, c->reverse);
    if (!gap)
        return LN_OK;
    const char *key = c->reverse ? gap->from : gap->to;
    size_t klen = c->reverse ? gap->from_len : gap->to_len;
    int order = key && c->has_end ? ln_key_compare(key, klen, c->end.data, c->end_len) : 0;
    c->cost += JUMP_COST;
    if (!key || (c->has_end && (c->reverse ? order <= 0 : order >= 0)))
        return LN_EOF;
    if (keep_origin(c) != LN_OK || ln_cursor_move(c, key, klen, false) != LN_OK)
        return -ENOMEM;
    return c->started ? ln_cursor_place_all(c, detail) : LN_OK;
}

static int find_row(struct ln_cursor *c, struct ln_detail *detail, struct ln_overlay_row *row) {
    int rc = c->started ? LN_OK : jump(c, detail);
    while (rc == LN_OK) {
        rc = ln_cursor_merge(c, detail, row);
        c->reader->visited += rc == LN_OK;
        if (rc != LN_OK || !row->deleted)
            break;
        c->cost++;
        c->reader->skipped++;
        if (keep_origin(c) != LN_OK || ln_cursor_move(c, row->key, row->klen, !c->reverse) != LN_OK)
            return -ENOMEM;
        rc = jump(c, detail);
    }
    return rc;
}

/* The step has found no row from its origin to `row`; NULL: to the cursor's end. */
static void learn(struct ln_cursor *c, const struct ln_overlay_row *row) {
    if (c->snapshot || c->cost < ln_scan_gap_rows || keep_origin(c) != LN_OK)
        return;
    const char *origin = c->has_origin ? c->origin.data : NULL;
    const char *stop = c->has_end ? c->end.data : NULL;
    size_t stop_len = c->end_len;
    if (row) {
        if (ln_key_copy(&c->key, row->key, row->klen) != LN_OK)
            return;
        stop = c->key.data;
        stop_len = row->klen + c->reverse; /* backwards, the gap begins after the row */
    }
    struct ln_range gap = {
        .from = origin, .from_len = c->origin_len, .to = stop, .to_len = stop_len};
    if (c->reverse)
        gap = (struct ln_range){
            .from = stop, .from_len = stop_len, .to = origin, .to_len = c->origin_len};
    (void)ln_gaps_add(&c->reader->caches.gaps, &gap, c->cost);
}

static int step(struct ln_cursor *c, struct ln_detail *detail, struct ln_overlay_row *row) {
    c->cost = 0;
    c->moved = false;
    int rc = find_row(c, detail, row);
    if (rc == LN_OK || rc == LN_EOF)
        learn(c, rc == LN_OK ? row : NULL);
    if (rc == LN_OK)
        rc = ln_cursor_move(c, row->key, row->klen, !c->reverse);
    if (rc != LN_OK && c->moved) { /* another try must see what is written there meanwhile */
        memcpy(c->last.data, c->origin.data, c->origin_len); /* it was there before */
        c->last_len = c->origin_len;
        c->has_last = c->has_origin;
    }
    return rc;
}

int ln_cursor_next(struct ln_cursor *c, struct ln_detail *detail, struct ln_overlay_row *row) {
    struct ln_detail cause;
    cause.text[0] = 0;
    int rc = step(c, &cause, row);
    if (rc == LN_OK)
        return LN_OK;
    ln_cursor_drop_iter(c); /* another try starts from the position */
    if (rc == -ESTALE)
        ln_detail_set(detail, rc, "%s", cause.text);
    else if (rc != LN_EOF)
        ln_disk_note_failure(c->reader->disk, detail, "read from", rc, cause.text);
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

void ln_cursor_probe_gap(struct ln_reader *r, const char *key, size_t klen) {
    const struct ln_overlay *rows = &ln_layers_active(r->layers)->rows;
    struct ln_overlay_row first = {.key = key, .klen = klen}, last = first, row;
    struct ln_cursor cursor = {.reader = r};
    unsigned count =
        pass_tombstones(rows, ln_overlay_seek_before(rows, key, klen), ln_overlay_prev, &first);
    if (count < ln_scan_gap_rows) { /* they may be deleted from the last to the first */
        struct ln_overlay_cursor at = ln_overlay_seek(rows, key, klen);
        if (!ln_overlay_at(&at))
            return;
        first = ln_overlay_row(rows, ln_overlay_at(&at));
        count = pass_tombstones(rows, at, ln_overlay_next, &last);
    }
    if (count >= ln_scan_gap_rows &&
        ln_cursor_place(&cursor, first.key, first.klen, last.key, last.klen) == LN_OK)
        (void)ln_cursor_next(&cursor, NULL, &row);
    ln_cursor_free(&cursor);
}
