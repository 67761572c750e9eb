#include "disk_space.h"

#include "file_mode.h"
#include "space.h"
#include "store_dir.h"

#include <dirent.h>
#include <errno.h>
#include <fcntl.h>
#include <stdio.h>
#include <string.h>
#include <sys/stat.h>
#include <sys/statvfs.h>
#include <unistd.h>

enum { MAX_RENEWAL_BYTES = 32 << 20 }; /* a renewal blocks the loop */

bool ln_disk_is_short_of_space(const struct ln_disk *d) {
    return !d->sim && ln_space_is_short(d->dir);
}

void ln_disk_keep_reserve(struct ln_disk *d) {
    if (!d->sim)
        ln_space_keep_reserve(d->dir, &d->reserve);
}

struct ln_engine_size ln_disk_engine_size(const struct ln_disk *d) {
    char path[4096];
    struct stat st;
    struct ln_engine_size size = {0};
    DIR *dir =
        snprintf(path, sizeof path, "%s/db", d->dir) < (int)sizeof path ? opendir(path) : NULL;
    for (struct dirent *e; dir && (e = readdir(dir));) {
        const char *suffix = strrchr(e->d_name, '.');
        if (e->d_name[0] == '.' || fstatat(dirfd(dir), e->d_name, &st, 0) != 0)
            continue;
        size.all += (uint64_t)st.st_size;
        if (suffix && strcmp(suffix, ".log") == 0)
            size.logs += (uint64_t)st.st_size;
    }
    if (dir)
        closedir(dir);
    return size;
}

/* Opening the engine turns its logs into tables, and then the unflushed rows follow. It must not
 * fail half way, because there would be no reads. */
bool ln_disk_has_space(const struct ln_disk *d, size_t unflushed) {
    if (d->sim)
        return d->sim->has_space(d->sim);
    struct statvfs v;
    uint64_t need = 2 * unflushed + (1 << 18) + ln_disk_engine_size(d).logs;
    if (d->guard.freed >= need) /* statvfs omits it if root has filled the disk */
        return true;
    return statvfs(d->dir, &v) != 0 || (uint64_t)v.f_bavail * v.f_frsize >= need;
}

uint64_t ln_disk_used_bytes(const struct ln_disk *d) {
    return ln_disk_engine_size(d).all;
}

/* ---- renewal */

/* Only where two directories can change places: a crash must not leave the store without one. */
static bool can_exchange(int dir) {
    bool can = mkdirat(dir, LN_STORE_NEW_ENGINE, ln_new_dir_mode) == 0 &&
               mkdirat(dir, LN_STORE_NEW_ENGINE "/db", ln_new_dir_mode) == 0 &&
               mkdirat(dir, LN_STORE_NEW_ENGINE "/probe", ln_new_dir_mode) == 0 &&
               renameat2(dir, LN_STORE_NEW_ENGINE "/db", dir, LN_STORE_NEW_ENGINE "/probe",
                         RENAME_EXCHANGE) == 0;
    ln_store_dir_drop_engine(dir);
    return can;
}

static bool prepare(struct ln_disk *d, struct ln_renewal *renewal) {
    uint64_t space = ln_space_free(renewal->dir) + d->reserve;
    if (space < LN_EMPTY_ENGINE_BYTES ||
        (renewal->index == d->renew_index && space <= d->renew_space))
        return false;
    d->renew_index = renewal->index;
    d->renew_space = space;
    d->reserve = 0;
    ln_store_dir_drop_engine(renewal->dir);
    if (renewal->max_bytes > space)
        renewal->max_bytes = space;
    if (renewal->max_bytes > MAX_RENEWAL_BYTES)
        renewal->max_bytes = MAX_RENEWAL_BYTES;
    return can_exchange(renewal->dir) &&
           mkdirat(renewal->dir, LN_STORE_NEW_ENGINE, ln_new_dir_mode) == 0;
}

bool ln_renewal_begin(struct ln_disk *d, struct ln_renewal *renewal) {
    renewal->dir = open(d->dir, O_RDONLY | O_DIRECTORY | O_CLOEXEC);
    if (renewal->dir < 0)
        return false;
    if (prepare(d, renewal))
        return true;
    if (d->reserve == 0)
        d->reserve = ln_space_make_reserve(renewal->dir);
    close(renewal->dir);
    return false;
}

int ln_renewal_write(const struct ln_disk *d, const struct ln_renewal *renewal,
                     const struct ln_overlay *rows) {
    struct ln_engine_options options = {.cache = 1 << 20};
    struct ln_write w = {.rows = rows, .index = renewal->index, .sync = true};
    char path[4096];
    if (snprintf(path, sizeof path, "%s/" LN_STORE_NEW_ENGINE, d->dir) >= (int)sizeof path)
        return -ENAMETOOLONG;
    int rc = d->ops->open(path, &options, NULL, &w.engine);
    if (rc != LN_OK)
        return rc;
    rc = ln_write_batch(&w);
    d->ops->close(w.engine);
    /* The next open turns the engine's log into a table, which takes as much space again. If that
     * failed after the exchange, no engine would be left to read from. */
    if (rc == LN_OK)
        rc = d->ops->open(path, &options, NULL, &w.engine);
    if (rc == LN_OK)
        d->ops->close(w.engine);
    return rc;
}

int ln_renewal_exchange(const struct ln_renewal *renewal) {
    if (renameat2(renewal->dir, LN_STORE_NEW_ENGINE, renewal->dir, "db", RENAME_EXCHANGE) != 0)
        return -errno;
    (void)fsync(renewal->dir);
    return LN_OK;
}

void ln_renewal_end(struct ln_disk *d, const struct ln_renewal *renewal, int status) {
    ln_store_dir_drop_engine(renewal->dir);
    if (status != LN_OK)
        d->reserve = ln_space_make_reserve(renewal->dir);
    close(renewal->dir);
}
