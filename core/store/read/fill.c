/* After a start, all rows lie in the engine, and the first read of each takes microseconds. Where
 * the cache has place for them all, it gets them once reads begin: the flush's thread reads them in
 * the engine's order, which takes a tenth of that a row, and the loop takes a part in each turn.
 *
 * A part is dropped if layers have gone since it was asked for. So whatever is newer than its rows
 * still lies in a layer, and these rows stay out: see written() in store.c. */
#include "store_impl.h"

#include <malloc.h>
#include <stdlib.h>
#include <string.h>

enum {
    READS = 64,       /* of rows, after which more are expected */
    PART = 128 << 10, /* bytes: the loop takes them in less than half a millisecond */
};

struct head {
    uint32_t klen, vlen; /* and then both */
};

/* ---- on the thread */

static void add_row(struct ln_fill *f, const struct ln_overlay_row *row) {
    const struct head head = {(uint32_t)row->klen, (uint32_t)row->vlen};
    char *p = f->rows + f->used;
    memcpy(p, &head, sizeof head);
    memcpy(p + sizeof head, row->key, row->klen);
    memcpy(p + sizeof head + row->klen, row->value, row->vlen);
    f->used += sizeof head + row->klen + row->vlen;
}

/* Where the next part begins. */
static bool keep_place(struct ln_fill *f, const struct ln_overlay_row *row) {
    char *from = realloc(f->from, row->klen + 1);
    if (!from)
        return false;
    memcpy(from, row->key, row->klen);
    f->from = from;
    f->from_len = row->klen;
    return true;
}

/* True: there are more. Rows that are larger than a part are left out. */
static bool read_part(struct ln_fill *f) {
    const struct ln_engine_ops *ops = f->ops;
    struct ln_overlay_row row;
    bool more = false;
    struct ln_engine_iter *iter = ops->iter_open(f->engine, NULL);
    f->used = 0;
    if (!iter)
        return false;
    ops->iter_seek(iter, f->from ? f->from : "", f->from_len);
    for (; ops->iter_row(iter, NULL, &row) == LN_OK; ops->iter_next(iter)) {
        size_t size = sizeof(struct head) + row.klen + row.vlen;
        if (row.klen > 0 && (unsigned char)row.key[0] == 0xFF)
            break; /* keys from here on are escaped */
        if (size > PART)
            continue;
        if (size > PART - f->used) {
            more = keep_place(f, &row);
            break;
        }
        add_row(f, &row);
    }
    ops->iter_close(iter);
    return more;
}

static void run(void *arg) {
    struct ln_fill *f = arg;
    if (f->trims)
        malloc_trim(0); /* what the engine took to open: as much as its logs hold */
    f->more = read_part(f);
}

/* ---- on the loop */

static void take_rows(struct ln_store *s) {
    struct ln_overlay_row newer;
    struct head head;
    for (const char *p = s->fill.rows, *end = p + s->fill.used; p < end;) {
        memcpy(&head, p, sizeof head);
        const char *key = p + sizeof head, *value = key + head.klen;
        p = value + head.vlen;
        uint64_t hash = ln_store_hash(s, key, head.klen);
        if (ln_layers_find(&s->layers, ln_layers_count(&s->layers), hash, key, head.klen, &newer))
            continue;
        ln_row_cache_drop(s->cache, hash, key, head.klen); /* somebody has read it */
        ln_row_cache_add(s->cache, key, head.klen, value, head.vlen);
    }
}

static void ask(struct ln_store *s) {
    s->fill.epoch = ln_layers_epoch(&s->layers);
    s->fill.ops = s->disk.ops;
    s->fill.engine = s->disk.engine;
    s->fill.trims = !s->fill.from && !s->host.sim;
    ln_flusher_post_task(s->flusher, run, &s->fill);
}

void ln_store_fill_collect(struct ln_store *s) {
    if (!ln_flusher_task_is_done(s->flusher))
        return;
    if (s->fill.epoch == ln_layers_epoch(&s->layers))
        take_rows(s);
    if (s->fill.more && ln_row_cache_has_room(s->cache))
        ask(s);
    else
        ln_store_fill_end(s);
}

void ln_store_maybe_fill(struct ln_store *s) {
    if (s->fill.begun || ++s->fill.reads < READS)
        return;
    s->fill.begun = true;
    if (s->disk.ops->disk_bytes(s->disk.engine) > s->options.cache ||
        ln_flusher_start(s->flusher) != LN_OK)
        return;
    s->fill.rows = malloc(PART);
    if (s->fill.rows)
        ask(s);
}

void ln_store_fill_end(struct ln_store *s) {
    ln_flusher_cancel_task(s->flusher);
    free(s->fill.rows);
    free(s->fill.from);
    s->fill.rows = s->fill.from = NULL;
}
