/* An overlay that the engine has, and that takes too much memory, leaves its rows to the cache as
 * far as there is room: else the next read of each would take microseconds. A few go in each turn
 * of the loop. Until the last one has gone, reads still look into the overlay. */
#include "store_impl.h"

enum {
    ROWS = 256, /* of one turn: about a tenth of a millisecond */
    PACE = 4, /* further ones for each new row of the active overlay, which will need the memory */
    PART = 4, /* of the cache's memory, which overlays take before they settle */
};

static void maybe_settle(struct ln_store *s);

static void drop_flushed(struct ln_store *s) {
    ln_host_cancel(&s->host, &s->settle.job);
    s->settle.runs = false;
    ln_store_stale(s, ln_layers_oldest(&s->layers)->number);
    ln_layers_drop_flushed(&s->layers);
}

static void on_settle(struct ln_job *job) {
    struct ln_store *s = LN_OWNER(struct ln_store, settle.job, job);
    const struct ln_overlay *rows = &ln_layers_oldest(&s->layers)->rows;
    const struct ln_overlay_node *node = NULL;
    size_t count = ln_layers_active(&s->layers)->rows.count;
    size_t added = count > s->settle.active_count ? count - s->settle.active_count : 0;
    s->settle.active_count = count;
    s->settle.runs = false;
    for (size_t i = 0; i < ROWS + PACE * added && (node = ln_overlay_at(&s->settle.at)); i++) {
        struct ln_overlay_row row = ln_overlay_row(rows, node), newer;
        if (!ln_row_cache_has_free_bytes(s->cache))
            return; /* the overlay stays, as long as it may */
        uint64_t hash = ln_store_hash(s, row.key, row.klen);
        if (!ln_layers_find(&s->layers, ln_layers_count(&s->layers) - 1, hash, row.key, row.klen,
                            &newer)) {
            ln_row_cache_drop(s->cache, hash, row.key, row.klen); /* of another try */
            ln_row_cache_add(s->cache, row.key, row.klen, row.deleted ? NULL : row.value, row.vlen);
        }
        ln_overlay_next(&s->settle.at);
    }
    if (node) {
        s->settle.runs = true;
        ln_host_defer(&s->host, &s->settle.job, on_settle);
        return;
    }
    drop_flushed(s);
    maybe_settle(s);
}

static void maybe_settle(struct ln_store *s) {
    if (s->settle.runs || ln_layers_flushed_memory(&s->layers) <= s->options.cache / PART)
        return;
    s->settle.runs = true;
    s->settle.active_count = ln_layers_active(&s->layers)->rows.count;
    s->settle.at = ln_overlay_first(&ln_layers_oldest(&s->layers)->rows);
    ln_host_defer(&s->host, &s->settle.job, on_settle);
}

static bool has_too_much_flushed(const struct ln_store *s) {
    return ln_layers_flushed(&s->layers) > 0 &&
           ln_layers_flushed_memory(&s->layers) > ln_store_flushed_limit(s);
}

static void trim_flushed(struct ln_store *s) {
    ln_layers_invalidate(&s->layers);
    while (has_too_much_flushed(s))
        drop_flushed(s);
    maybe_settle(s);
}

/* What was written lately is read lately, and lies here already in the form that reads like best.
 * What is newer lies in the layers above, which come here in their turn. Their memory is limited,
 * and so the oldest ones go; before that, they settle. */
void ln_store_keep_flushed(struct ln_store *s, struct ln_layer *layer) {
    ln_store_cool(s); /* it is older than what goes */
    while (ln_layers_flushed(&s->layers) > (layer ? LN_STORE_KEPT - 1 : 0))
        drop_flushed(s);
    if (layer)
        ln_layers_add_flushed(&s->layers, layer);
    trim_flushed(s);
}

void ln_store_trim_flushed(struct ln_store *s) {
    if (has_too_much_flushed(s))
        trim_flushed(s);
}
