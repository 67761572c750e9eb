/* Snapshots: the frozen layers and the engine as they were at one moment. */
#include "store_snapshot.h"

#include "store_impl.h"

#include <errno.h>
#include <stdlib.h>

static void release_layers(struct ln_snapshot *snapshot) {
    for (size_t i = 0; i < snapshot->count; i++)
        ln_layer_release(&snapshot->store->layers, snapshot->layers[i]);
    snapshot->count = 0;
    snapshot->number = 0;
    snapshot->epoch++;
}

/* Between this flush and the next one, the engine is what the snapshot has to show. */
void ln_snapshots_settle(struct ln_store *s, uint64_t number) {
    for (struct ln_snapshot *n = s->snapshots; n; n = n->next) {
        if (n->number != number || !n->engine)
            continue;
        struct ln_engine_snapshot *engine = s->disk.ops->snapshot(s->disk.engine);
        if (!engine)
            continue; /* it keeps the layers, then */
        ln_scan_drop_iters(n->scans);
        s->disk.ops->release(s->disk.engine, n->engine);
        n->engine = engine;
        release_layers(n);
    }
}

void ln_snapshots_lose(struct ln_store *s) {
    for (struct ln_snapshot *n = s->snapshots; n; n = n->next) {
        ln_scan_drop_iters(n->scans);
        if (n->engine)
            s->disk.ops->release(s->disk.engine, n->engine);
        n->engine = NULL;
        release_layers(n);
    }
}

void ln_snapshot_detach(struct ln_snapshot *snapshot) {
    struct ln_store *s = snapshot->store;
    ln_scan_detach_all(&snapshot->scans);
    if (snapshot->engine)
        s->disk.ops->release(s->disk.engine, snapshot->engine);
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
    return ln_scan_open(snapshot->store, snapshot, from, from_len, to, to_len, reverse, out);
}

int ln_snapshot_get(struct ln_snapshot *snapshot, const void *key, size_t klen,
                    struct ln_detail *detail, struct ln_value *value) {
    struct ln_store *s = snapshot->store;
    struct ln_overlay_row row;
    char *owned = NULL;
    size_t len = 0;
    if (!s)
        return ln_detail_set(detail, -EBADF, "the store is closed");
    if (!snapshot->engine)
        return ln_detail_set(
            detail, -ESTALE,
            "the engine was reopened after the disk was full, which invalidated its snapshots");
    for (size_t i = 0; i < snapshot->count; i++)
        if (ln_overlay_get(&snapshot->layers[i]->rows, key, klen, &row)) {
            if (row.deleted)
                return -ENOENT;
            *value = (struct ln_value){.data = row.value, .len = row.vlen};
            return LN_OK;
        }
    int rc = ln_disk_get(&s->disk, snapshot->engine, key, klen, detail, &owned, &len);
    if (rc == LN_OK)
        *value = (struct ln_value){.data = owned, .len = len, .owned = owned};
    return rc;
}
