/* The merge of a cursor's sources. */
#include "cursor.h"

#include <errno.h>
#include <stdlib.h>
#include <string.h>

/* ---- the position */

int ln_cursor_move(struct ln_cursor *c, const char *key, size_t klen, bool after) {
    if (ln_key_copy(&c->last, key, klen) != LN_OK)
        return -ENOMEM;
    c->last_len = klen + after;
    c->has_last = true;
    return LN_OK;
}

static bool is_same(const char *a, size_t alen, const char *b, size_t blen) {
    return a && b ? alen == blen && memcmp(a, b, alen) == 0 : a == b;
}

int ln_cursor_place(struct ln_cursor *c, const char *key, size_t klen, const char *end,
                    size_t end_len) {
    if (c->started && is_same(ln_cursor_position(c), c->last_len, key, klen) &&
        is_same(c->has_end ? c->end.data : NULL, c->end_len, end, end_len))
        return LN_OK;
    ln_cursor_drop_iter(c);
    if (ln_cursor_move(c, key, klen, false) != LN_OK || ln_key_copy(&c->end, end, end_len) != LN_OK)
        return -ENOMEM;
    c->has_last = key != NULL;
    c->has_end = end != NULL;
    c->end_len = end_len;
    return LN_OK;
}

void ln_cursor_unread(struct ln_cursor *c) {
    c->last_len = c->reverse ? c->last_len + 1 : c->last_len - 1; /* the zero byte after the key */
    for (size_t i = 0; i < c->count; i++)
        c->layers[i].on = false;
    c->on_iter = false;
}

void ln_cursor_drop_iter(struct ln_cursor *c) {
    if (c->engine.iter)
        c->engine.iter->ops->iter_close(c->engine.iter);
    c->engine.iter = NULL;
    c->started = false;
}

void ln_cursor_free(struct ln_cursor *c) {
    ln_cursor_drop_iter(c);
    free(c->key.data);
    free(c->origin.data);
    free(c->last.data);
    free(c->end.data);
}

/* ---- the sources */

static void place_node(struct ln_cursor *c, struct ln_cursor_source *source) {
    const struct ln_overlay *rows = &source->layer->rows;
    source->version = rows->version;
    source->on = false;
    if (!c->reverse)
        source->at = ln_overlay_seek(rows, c->last.data, c->last_len);
    else if (c->has_last)
        source->at = ln_overlay_seek_before(rows, c->last.data, c->last_len);
    else
        source->at = ln_overlay_last(rows);
}

static void step_node(struct ln_cursor *c, struct ln_cursor_source *source) {
    source->on = false;
    if (c->reverse)
        ln_overlay_prev(&source->at);
    else
        ln_overlay_next(&source->at);
}

int ln_cursor_place_all(struct ln_cursor *c, struct ln_detail *detail) {
    for (size_t i = 0; i < c->count; i++)
        place_node(c, &c->layers[i]);
    c->skipped = false;
    return c->engine.iter
               ? ln_cursor_move_iter(c, ln_cursor_position(c), c->last_len, false, detail)
               : LN_OK;
}

/* Whether memory has all that is still to come. */
static bool needs_no_engine(const struct ln_cursor *c) {
    if (c->snapshot || !c->has_last || !c->has_end)
        return false;
    return c->reverse
               ? ln_reader_has_all(c->reader, c->end.data, c->end_len, c->last.data, c->last_len)
               : ln_reader_has_all(c->reader, c->last.data, c->last_len, c->end.data, c->end_len);
}

static int open_engine(struct ln_cursor *c) {
    struct ln_reader *r = c->reader;
    c->on_iter = false;
    c->iter_ended = needs_no_engine(c);
    if (c->iter_ended) {
        for (size_t i = ln_layers_unflushed(r->layers); i < ln_layers_count(r->layers); i++)
            c->layers[c->count++].layer = ln_layers_at(r->layers, i);
        if (r->warm.layer)
            c->layers[c->count++].layer = r->warm.layer;
        return LN_OK;
    }
    return ln_cursor_open_iter(c);
}

static int open_sources(struct ln_cursor *c, struct ln_detail *detail) {
    struct ln_reader *r = c->reader;
    struct ln_snapshot *snapshot = c->snapshot;
    ln_cursor_drop_iter(c);
    if (snapshot && !snapshot->engine)
        return ln_detail_set(
            detail, -ESTALE,
            "the engine was reopened after the disk was full, which invalidated its snapshots");
    if (!r->disk->engine)
        return r->disk->full;
    c->count = 0;
    for (size_t i = 0; snapshot && i < snapshot->count; i++)
        c->layers[c->count++].layer = snapshot->layers[i];
    for (size_t i = 0; !snapshot && i < ln_layers_unflushed(r->layers); i++)
        c->layers[c->count++].layer = ln_layers_at(r->layers, i);
    int rc = open_engine(c);
    if (rc == LN_OK)
        rc = ln_cursor_place_all(c, detail);
    c->epoch = snapshot ? snapshot->epoch : ln_layers_epoch(r->layers);
    c->started = rc == LN_OK;
    return rc;
}

/* Brings all sources to the first row not yet passed. */
static int advance(struct ln_cursor *c, struct ln_detail *detail) {
    uint64_t epoch = c->snapshot ? c->snapshot->epoch : ln_layers_epoch(c->reader->layers);
    if (!c->started || c->epoch != epoch)
        return open_sources(c, detail);
    for (size_t i = 0; i < c->count; i++) {
        struct ln_cursor_source *source = &c->layers[i];
        bool changed = source->version != source->layer->rows.version;
        if (changed && c->skipped) /* a range that was rolled back gives its rows back */
            return ln_cursor_place_all(c, detail);
        if (changed)
            place_node(c, source);
        else if (source->on)
            step_node(c, source);
    }
    return c->on_iter ? ln_cursor_move_iter(c, c->last.data, c->last_len, true, detail) : LN_OK;
}

/* ---- the merge */

/* The row of source i; the engine is the last one. LN_EOF at its end. */
static int row_of(struct ln_cursor *c, size_t i, struct ln_detail *detail,
                  struct ln_overlay_row *row) {
    if (i < c->count) {
        struct ln_cursor_source *source = &c->layers[i];
        const struct ln_overlay_node *node = ln_overlay_at(&source->at);
        if (!node)
            return LN_EOF;
        *row = ln_overlay_row(&source->layer->rows, node);
        return LN_OK;
    }
    return ln_cursor_iter_row(c, detail, row);
}

static void set_on(struct ln_cursor *c, size_t i, bool on) {
    *(i < c->count ? &c->layers[i].on : &c->on_iter) = on;
}

/* Moves source i past a range that a newer layer has deleted. */
static int skip_range(struct ln_cursor *c, size_t i, const struct ln_range *r,
                      struct ln_detail *detail) {
    const char *key = c->reverse ? r->from : r->to;
    size_t klen = c->reverse ? r->from_len : r->to_len;
    c->skipped = true;
    if (i < c->count) {
        const struct ln_overlay *rows = &c->layers[i].layer->rows;
        c->layers[i].at = !key         ? (struct ln_overlay_cursor){0}
                          : c->reverse ? ln_overlay_seek_before(rows, key, klen)
                                       : ln_overlay_seek(rows, key, klen);
        return LN_OK;
    }
    if (key)
        return ln_cursor_move_iter(c, key, klen, false, detail);
    c->iter_ended = true;
    return LN_OK;
}

/* As long as source i stands in a range that a newer layer has deleted, moves it; or its own layer,
 * where that has written nothing there since. */
static int uncover(struct ln_cursor *c, size_t i, struct ln_detail *detail,
                   struct ln_overlay_row *row) {
    int rc = row_of(c, i, detail, row);
    for (size_t newer = 0; rc == LN_OK && newer <= i && newer < c->count;) {
        const struct ln_range *r =
            ln_overlay_covering(&c->layers[newer].layer->rows, row->key, row->klen);
        if (!r || (newer == i && r->written)) {
            newer++;
            continue;
        }
        rc = skip_range(c, i, r, detail);
        if (rc == LN_OK)
            rc = row_of(c, i, detail, row);
        newer = 0;
    }
    return rc;
}

/* The row that comes first; of equal keys the newest one. LN_EOF where all sources are done. */
static int pick(struct ln_cursor *c, struct ln_detail *detail, struct ln_overlay_row *row) {
    bool any = false;
    for (size_t i = 0; i <= c->count; i++) {
        struct ln_overlay_row candidate;
        int rc = uncover(c, i, detail, &candidate);
        if (rc == LN_EOF)
            continue;
        if (rc != LN_OK)
            return rc;
        int order = any ? ln_key_compare(candidate.key, candidate.klen, row->key, row->klen) : 0;
        if (c->reverse)
            order = -order;
        if (any && order > 0)
            continue;
        if (!any || order < 0) { /* the others are not it after all */
            for (size_t k = 0; k < i; k++)
                set_on(c, k, false);
            *row = candidate;
            any = true;
        }
        set_on(c, i, true);
    }
    return any ? LN_OK : LN_EOF;
}

static bool past_end(const struct ln_cursor *c, const struct ln_overlay_row *row) {
    if (!c->has_end)
        return false;
    int order = ln_key_compare(row->key, row->klen, c->end.data, c->end_len);
    return c->reverse ? order < 0 : order >= 0;
}

int ln_cursor_merge(struct ln_cursor *c, struct ln_detail *detail, struct ln_overlay_row *row) {
    int rc = advance(c, detail);
    if (rc == LN_OK)
        rc = pick(c, detail, row);
    return rc == LN_OK && past_end(c, row) ? LN_EOF : rc;
}
