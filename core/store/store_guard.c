#include "store_guard.h"

#include "disk_guard.h"
#include "store_impl.h"

#include <errno.h>

enum {
    BATCH_BYTES = 64,          /* about what the engine's log adds to a batch */
    ROW_BYTES = 16,            /* the same for a row */
    MAX_BORROWED = 256 << 10,  /* bytes of puts that follow deletions on a full disk */
    MIN_RECLAIMED = 256 << 10, /* bytes of an engine that are worth a renewal */
    COMMIT_BYTES = 32 << 10,   /* a margin for the file system's blocks */
};

/* A look takes two system calls, which would add half to the five of a small commit. */
static const int64_t LOOK_INTERVAL = LN_SECOND / 10;

static bool is_full(int status) {
    return status == -ENOSPC || status == -EDQUOT;
}

static uint64_t written(const struct ln_store *s) {
    return s->flushed_bytes + BATCH_BYTES * s->batches;
}

static bool is_engine_idle(const struct ln_store *s) {
    return s->disk.engine && s->disk.failed == LN_OK && !ln_flusher_is_busy(s->flusher);
}

static void look(struct ln_store *s) {
    ln_disk_look(&s->disk, written(s), is_engine_idle(s) && s->disk.full == LN_OK);
    s->look_at = s->host.sim ? 0 : ln_host_now(&s->host) + LOOK_INTERVAL;
    if (s->disk.guard.status == LN_OK)
        s->borrowed = 0;
}

static bool is_look_due(const struct ln_store *s) {
    const struct ln_guard *g = &s->disk.guard;
    return g->status != LN_OK || written(s) >= g->measure_at || ln_host_now(&s->host) >= s->look_at;
}

void ln_store_guard(struct ln_store *s) {
    if (ln_disk_start_guard(&s->disk))
        look(s);
}

static int fail_deleted(const struct ln_store *s, struct ln_detail *detail) {
    return ln_detail_set(detail, -ENOENT,
                         "the data directory %s was deleted, so writes are refused", s->disk.dir);
}

int ln_store_check_directory(struct ln_store *s, struct ln_detail *detail) {
    return ln_disk_is_deleted(&s->disk) ? fail_deleted(s, detail) : LN_OK;
}

bool ln_store_is_refusing(const struct ln_store *s) {
    return is_full(s->disk.guard.status);
}

bool ln_store_is_in_batch(const struct ln_store *s) {
    return s->writer.dirty;
}

int ln_store_admit(struct ln_store *s, size_t bytes, bool may_borrow, struct ln_detail *detail) {
    const struct ln_guard *g = &s->disk.guard;
    if (!s->writer.dirty && g->is_on && is_look_due(s))
        look(s);
    if (g->status == LN_OK)
        return LN_OK;
    if (g->status == -ENOENT)
        return fail_deleted(s, detail);
    if (bytes == 0)
        return LN_OK;
    /* A deletion often needs a put beside it, such as that of a counter. */
    if (may_borrow && s->borrowed + bytes <= MAX_BORROWED && s->disk.reserve > LN_RESERVE_SLACK) {
        s->borrowed += bytes + ROW_BYTES;
        return LN_OK;
    }
    return ln_detail_set(
        detail, g->status,
        "cannot write to data directory %s: %s (the store needs a reserve of %d MiB for deletions and restarts); free some space, or delete rows",
        s->disk.dir, ln_status_text(g->status), (int)(g->wanted >> 20) + 1);
}

static uint64_t unflushed_bytes(const struct ln_store *s) {
    uint64_t bytes = ROW_BYTES * ln_store_pending(s);
    for (size_t i = 0; i < ln_layers_unflushed(&s->layers); i++)
        bytes += ln_layers_at(&s->layers, i)->rows.bytes;
    return bytes;
}

/* Deleted rows keep their space until a compaction, for which a full disk has no room. */
static void reclaim(struct ln_store *s) {
    if (s->host.sim || s->writer.logged || !is_engine_idle(s))
        return;
    uint64_t used = ln_disk_used_bytes(&s->disk);
    if (used >= MIN_RECLAIMED)
        ln_store_renew(s, used / 2);
}

int ln_store_commit_guarded(struct ln_store *s, bool sync, struct ln_detail *detail) {
    const struct ln_guard *g = &s->disk.guard;
    bool is_paid = is_full(g->status) && ln_store_pending(s) > 0;
    if (is_paid) /* a simulated disk has no blocks */
        ln_disk_spend_reserve(&s->disk, unflushed_bytes(s) + (s->host.sim ? 0 : COMMIT_BYTES));
    int rc = ln_store_commit(s, sync, detail);
    if (is_full(rc) && g->is_on) { /* since the last look; a second commit reopens the engine */
        is_paid = true;
        ln_disk_spend_reserve(&s->disk, s->host.sim ? unflushed_bytes(s) : UINT64_MAX);
        rc = ln_store_commit(s, sync, detail);
    }
    if (is_paid && rc == LN_OK)
        reclaim(s);
    if (is_paid || (g->is_on && written(s) >= g->measure_at))
        look(s);
    return rc;
}
