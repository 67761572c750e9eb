#include "reader_changes.h"

#include "cursor.h"

/* Deletions between two probes for a gap. A prime, so that alternating rows are each probed. */
enum { PROBE_INTERVAL = 127 };

static void forget_key(struct ln_reader *r, const char *key, size_t klen) {
    ln_range_cache_forget_key(&r->caches.ranges, key, klen);
    ln_range_cache_forget_key(&r->caches.heads, key, klen);
}

static void forget_range(struct ln_reader *r, const struct ln_range *range) {
    ln_range_cache_forget(&r->caches.ranges, range);
    ln_range_cache_forget(&r->caches.heads, range);
}

void ln_reader_before_delete(struct ln_reader *r, uint64_t hash, const char *key, size_t klen) {
    ln_row_pool_fetch_slot(&r->caches.rows, hash);
    if (++r->deletions % PROBE_INTERVAL == 0)
        ln_cursor_probe_gap(r, key, klen);
    ln_reader_update_row(r, (struct ln_overlay_row){key, klen, "", 0, true});
}

void ln_reader_write_failed(struct ln_reader *r, const char *key, size_t klen) {
    forget_key(r, key, klen);
}

void ln_reader_after_delete_range(struct ln_reader *r, const struct ln_range *range) {
    ln_range_cache_delete(&r->caches.ranges, range);
    ln_range_cache_delete(&r->caches.heads, range);
    ln_row_pool_drop_range(&r->caches.rows, range->from, range->from_len, range->to, range->to_len);
}

static void undo_range(void *reader, const struct ln_range *range) {
    struct ln_reader *r = reader;
    ln_gaps_remove(&r->caches.gaps, range);
    forget_range(r, range);
}

void ln_reader_undo_key(void *reader, const char *key, size_t klen) {
    struct ln_reader *r = reader;
    ln_gaps_remove_key(&r->caches.gaps, key, klen);
    forget_key(r, key, klen);
}

/* Pages contain the writes, and a deleted row may return into a gap that a scan has found since. */
void ln_reader_before_rollback(struct ln_reader *r) {
    if (r->caches.gaps.count > 0 || ln_caches_have_pages(&r->caches))
        ln_overlay_changed(&ln_layers_active(r->layers)->rows,
                           &(struct ln_overlay_changes){undo_range, ln_reader_undo_key, r});
}

void ln_reader_set_lent(struct ln_reader *r, const void *prefix, size_t len) {
    ln_fresh_set_lent(&r->fresh, prefix, len);
}
