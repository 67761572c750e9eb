/* The reader's lifetime, and its memory. */
#include "reader_impl.h"

int ln_reader_init(struct ln_reader *r, struct ln_host host, struct ln_layers *layers,
                   struct ln_disk *disk, struct ln_flusher *flusher, struct ln_usage *usage,
                   size_t cache) {
    *r = (struct ln_reader){
        .host = host, .layers = layers, .disk = disk, .flusher = flusher, .usage = usage};
    return ln_caches_init(&r->caches, cache, host.sim != NULL);
}

void ln_reader_free(struct ln_reader *r) {
    ln_fill_end(r);
    ln_scan_detach_all(&r->scans);
    while (r->snapshots)
        ln_snapshot_detach(r->snapshots);
    ln_reader_drop_flushed(r);
    ln_caches_free(&r->caches);
}

void ln_reader_release_engine(struct ln_reader *r) {
    ln_fill_end(r);
    ln_scan_drop_iters(r->scans);
    ln_warm_drop(r);
    ln_snapshots_lose(r);
    ln_gaps_clear(&r->caches.engine_gaps);
    ln_layers_invalidate(r->layers);
}

void ln_reader_follow_engine(struct ln_reader *r, const struct ln_overlay *rows) {
    ln_write_follow(&r->caches.engine_gaps, rows);
}

void ln_reader_fresh(struct ln_reader *r, const void *prefix, size_t len) {
    ln_fresh_add(&r->fresh, prefix, len, ln_layers_active(r->layers)->number);
}

size_t ln_reader_spare_memory(const struct ln_reader *r) {
    return ln_caches_spare(&r->caches);
}

void ln_reader_lend_memory(struct ln_reader *r, size_t loan) {
    ln_caches_lend(&r->caches, loan);
}

void ln_reader_repay(struct ln_reader *r, size_t bytes) {
    ln_row_pool_repay(&r->caches.rows, bytes);
}

void ln_reader_stats(const struct ln_reader *r, struct ln_store_stats *out) {
    struct ln_row_cache_stats rows;
    ln_row_pool_stats(&r->caches.rows, &rows);
    size_t warm = r->warm.layer ? r->warm.layer->rows.memory : 0;
    out->cache_hits = rows.hits;
    out->cache_misses = rows.misses;
    out->cache_rows = rows.rows;
    out->cache_bytes = rows.bytes + r->caches.ranges.bytes + r->caches.heads.bytes + warm +
                       ln_layers_pack_memory(r->layers);
    out->skipped = r->skipped;
    out->visited = r->visited;
}
