/* The engine as a source of a cursor: its rows under the user's keys, without the store's own. */
#include "cursor.h"

#include <assert.h>
#include <errno.h>

/* NULL: this cursor has none. A layer hides what its flush changes until the gaps have followed. */
static struct ln_gaps *engine_gaps(const struct ln_cursor *c) {
    struct ln_reader *r = c->reader;
    if (c->snapshot || r->host.sim || !r->disk->ops->durable)
        return NULL;
    return &r->caches.engine_gaps;
}

int ln_cursor_open_iter(struct ln_cursor *c) {
    const struct ln_disk *disk = c->reader->disk;
    c->engine = (struct ln_gap_iter){
        .iter = disk->ops->iter_open(disk->engine, c->snapshot ? c->snapshot->engine : NULL),
        .gaps = engine_gaps(c),
        .reverse = c->reverse};
    return c->engine.iter ? LN_OK : -ENOMEM;
}

int ln_cursor_iter_row(struct ln_cursor *c, struct ln_detail *detail, struct ln_overlay_row *row) {
    if (c->iter_ended)
        return LN_EOF;
    assert(c->engine.iter);
    int rc = ln_gap_iter_row(&c->engine, detail, row);
    if (rc == LN_OK) {
        size_t skip = ln_stored_skip(row->key, row->klen);
        row->key += skip;
        row->klen -= skip;
    }
    return rc;
}

/* Passes over our own rows. */
static int settle_iter(struct ln_cursor *c, struct ln_detail *detail) {
    struct ln_overlay_row row;
    int rc = ln_gap_iter_row(&c->engine, detail, &row);
    if (rc == LN_OK && ln_is_system(row.key, row.klen)) {
        if (c->reverse)
            ln_gap_iter_seek(&c->engine, LN_SYSTEM_START, 2);
        else
            ln_gap_iter_seek(&c->engine, LN_SYSTEM_END, 3);
        rc = ln_gap_iter_row(&c->engine, detail, &row);
    }
    c->iter_ended = rc == LN_EOF;
    c->cost += c->engine.cost;
    c->engine.cost = 0;
    return rc == LN_EOF ? LN_OK : rc;
}

int ln_cursor_move_iter(struct ln_cursor *c, const char *key, size_t klen, bool adjacent,
                        struct ln_detail *detail) {
    const char *stored = NULL;
    size_t len = 0;
    c->on_iter = false;
    if (adjacent)
        ln_gap_iter_step(&c->engine);
    else if (!key || ln_stored_key(&c->key, key, klen, &stored, &len) == LN_OK)
        ln_gap_iter_seek(&c->engine, stored, len);
    else
        return -ENOMEM;
    return settle_iter(c, detail);
}
