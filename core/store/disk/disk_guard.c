#include "disk_guard.h"

#include "disk_space.h"
#include "space.h"

#include <errno.h>
#include <sys/stat.h>
#include <sys/statvfs.h>

enum {
    MIN_STEP = 256 << 10, /* bytes written between two measurements of the engine's log */
    LEFT_FREE = 64 << 10, /* by a reserve that grows on a full disk, for small files and sockets */
    MAX_COMPACTION = 128 << 20, /* about the most that LevelDB rewrites at once */
    MIN_RESERVE = 896 << 10,    /* also on a simulated disk, which has no sizes */
};

static uint64_t least(uint64_t a, uint64_t b) {
    return a < b ? a : b;
}

/* Some file systems report no sizes. Only the reserve's growth shows that they are full. */
static uint64_t free_bytes(const struct ln_disk *d) {
    struct statvfs v;
    if (fstatvfs(d->lock_fd, &v) != 0 || v.f_blocks == 0)
        return UINT64_MAX / 2;
    return (uint64_t)v.f_bavail * v.f_frsize;
}

/* Measuring lists a directory, so the steps between two measurements grow with the log. */
static uint64_t step_of(const struct ln_disk *d) {
    return d->guard.log_bytes / 2 > MIN_STEP ? d->guard.log_bytes / 2 : MIN_STEP;
}

static void measure(struct ln_disk *d, uint64_t written) {
    struct ln_engine_size size = ln_disk_engine_size(d);
    d->guard.log_bytes = size.logs;
    d->guard.table_bytes = size.all - size.logs;
    d->guard.measure_at = written + step_of(d);
}

/* The reserve covers the log as it will be at the next measurement. */
static uint64_t log_share(const struct ln_disk *d) {
    return (d->guard.log_bytes + step_of(d)) * 3 / 2 + LN_RESERVE_SLACK;
}

/* While space is short, it also covers a compaction: the engine begins one whenever it likes, also
 * right after it is opened, and takes no write after one has failed. */
static uint64_t compaction_share(const struct ln_disk *d, uint64_t unused) {
    return d->reserve + unused < LN_SPACE_SHORT ? least(d->guard.table_bytes, MAX_COMPACTION) : 0;
}

/* Beside the reserve, the disk must have room for the log's growth. */
static bool has_room(const struct ln_disk *d, uint64_t unused) {
    return d->reserve + unused >= log_share(d) + compaction_share(d, unused) + 2 * step_of(d);
}

/* A full disk takes nothing from the reserve, or another process that keeps writing would drain it.
 * But a store that was opened without room for a compaction takes no space for a part of one. Later
 * measurements cannot show that, because they include the output of an unfinished compaction. */
static int keep_reserve(struct ln_disk *d, uint64_t unused) {
    uint64_t compaction = compaction_share(d, unused);
    uint64_t available = d->reserve + unused - least(unused, LEFT_FREE);
    d->guard.wanted = log_share(d) + compaction;
    d->guard.compaction_has_fitted |= available >= compaction;
    uint64_t size =
        least(d->guard.compaction_has_fitted ? d->guard.wanted : log_share(d), available);
    bool is_full = !has_room(d, unused);
    /* The blocks that a file system keeps for root are not reported, but root can take them. */
    if (unused == 0 && size < MIN_RESERVE)
        size = MIN_RESERVE;
    int rc = ln_space_resize_reserve(d->dir, &d->reserve, (size_t)size);
    if (rc == -ENOSPC || rc == -EDQUOT)
        return rc;
    return is_full ? -ENOSPC : LN_OK; /* also where the file system cannot reserve space */
}

/* Turns the log into a table, which has no overwritten values and needs a smaller reserve. That may
 * start a compaction, for which the second call waits, so that the reserve does not grow back into
 * the space that it needs. */
static bool compact(struct ln_disk *d, uint64_t written) {
    struct ln_guard *g = &d->guard;
    bool has_new_log = g->log_bytes >= MIN_STEP && g->compacted_at != written;
    if (!(has_new_log || g->is_reopened) || d->reserve + free_bytes(d) < g->log_bytes * 5 / 4)
        return false;
    g->compacted_at = written;
    ln_disk_spend_reserve(d, UINT64_MAX);
    for (int i = 0; i < 2; i++)
        d->ops->compact(d->engine, "", 0, "", 0);
    return true;
}

bool ln_disk_start_guard(struct ln_disk *d) {
    if (d->guard.is_on || !d->dir || !d->ops->durable)
        return false;
    d->guard.is_on = d->guard.is_reopened = true;
    return true;
}

bool ln_disk_is_deleted(const struct ln_disk *d) {
    struct stat st;
    return d->guard.is_on && !d->sim && fstat(d->lock_fd, &st) == 0 && st.st_nlink == 0;
}

static int look_at_directory(struct ln_disk *d, uint64_t written, bool may_compact) {
    if (ln_disk_is_deleted(d))
        return -ENOENT;
    if (written >= d->guard.measure_at || d->guard.status != LN_OK || d->guard.is_reopened)
        measure(d, written);
    /* If the reserve grew first, it could take the space of a table that the engine is writing. */
    uint64_t unused = free_bytes(d);
    int rc = has_room(d, unused) ? keep_reserve(d, unused) : -ENOSPC;
    if (rc == LN_OK)
        return rc;
    if (may_compact && compact(d, written))
        measure(d, written);
    return keep_reserve(d, free_bytes(d));
}

static int look_at_simulator(struct ln_disk *d) {
    if (d->guard.is_spending)
        d->sim->request(d->sim, LN_SIM_RESERVE);
    d->guard.is_spending = false;
    bool has_space = d->sim->has_space(d->sim);
    if (has_space || d->guard.measure_at == 0) /* an earlier process has left a reserve */
        d->reserve = MIN_RESERVE;
    d->guard.measure_at = UINT64_MAX;
    d->guard.wanted = MIN_RESERVE;
    return has_space ? LN_OK : -ENOSPC;
}

void ln_disk_look(struct ln_disk *d, uint64_t written, bool may_compact) {
    d->guard.status = d->sim ? look_at_simulator(d) : look_at_directory(d, written, may_compact);
    d->guard.is_reopened = false;
    d->guard.freed = 0;
}

void ln_disk_spend_reserve(struct ln_disk *d, uint64_t bytes) {
    size_t rest = d->reserve - (size_t)least(bytes, d->reserve);
    if (!d->sim) {
        size_t before = d->reserve;
        (void)ln_space_resize_reserve(d->dir, &d->reserve, rest);
        d->guard.freed += before - d->reserve;
        d->renew_space =
            0; /* the batch may delete enough rows for a renewal that has failed before */
    } else if (bytes <= d->reserve) {
        d->reserve = rest;
        d->guard.is_spending = true;
        d->sim->request(d->sim, LN_SIM_SPEND);
    }
}
