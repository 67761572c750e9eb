/* How the writer keeps the reader's caches correct. It has no state of its own, and only the loop's
 * thread calls it. The functions on the path of a put are inline.
 *
 * A write calls `before`, changes the active layer, and then calls `after`, or `failed`. The order
 * matters, because the key and the value may be borrowed: from the layer, whose write may overwrite
 * them, or from the row cache, which `after` changes. */
#ifndef LUNODE_READER_CHANGES_H
#define LUNODE_READER_CHANGES_H

#include "reader.h"

/* The value of a row has changed in place, or is about to be replaced. */
static inline void ln_reader_update_row(struct ln_reader *r, struct ln_overlay_row row) {
    if (ln_caches_have_pages(&r->caches))
        ln_caches_write_pages(&r->caches, row);
}

static inline void ln_reader_before_put(struct ln_reader *r, uint64_t hash,
                                        struct ln_overlay_row row) {
    if (r->caches.gaps.count > 0)
        ln_gaps_remove_key(&r->caches.gaps, row.key, row.klen);
    ln_row_pool_fetch_slot(&r->caches.rows, hash); /* it arrives while the layer is written */
    ln_reader_update_row(r, row);
}

void ln_reader_before_delete(struct ln_reader *r, uint64_t hash, const char *key, size_t klen);

/* A cached row is the engine's version, and must be gone by the time the engine has the layer. One
 * call for each key and layer is enough: reads do not cache a key while a layer has it. */
static inline void ln_reader_after_write(struct ln_reader *r, uint64_t hash, const char *key,
                                         size_t klen) {
    ln_row_pool_drop(&r->caches.rows, hash, key, klen);
}

void ln_reader_write_failed(struct ln_reader *r, const char *key, size_t klen);

/* A deletion of a range that fails changes nothing, and needs no call. */
void ln_reader_after_delete_range(struct ln_reader *r, const struct ln_range *range);

/* The writes since the mark of the active layer are about to be undone. */
void ln_reader_before_rollback(struct ln_reader *r);
/* The same for one key. The type of `reader` suits struct ln_overlay_changes. */
void ln_reader_undo_key(void *reader, const char *key, size_t klen);

/* The rows with this prefix are lent, so the engine has none. len 0: no rows are lent. */
void ln_reader_set_lent(struct ln_reader *r, const void *prefix, size_t len);

#endif
