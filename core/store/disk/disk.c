#include "disk.h"

#include "store_dir.h"

#include <errno.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <unistd.h>

/* ---- failures */

int ln_disk_describe(const struct ln_disk *d, struct ln_detail *detail, const char *doing,
                     int status, const char *cause) {
    return ln_store_dir_fail(detail, d->dir ? d->dir : "(memory)", doing, status,
                             cause && cause[0] ? cause : NULL);
}

int ln_disk_note_failure(struct ln_disk *d, struct ln_detail *detail, const char *doing, int status,
                         const char *cause) {
    d->failures++;
    d->last_status = ln_disk_describe(d, &d->last_failure, doing, status, cause);
    return ln_detail_set(detail, status, "%s", d->last_failure.text);
}

uint64_t ln_disk_failures(const struct ln_disk *d, int *status, const struct ln_detail **detail) {
    *status = d->last_status;
    *detail = &d->last_failure;
    return d->failures;
}

bool ln_disk_fail_batch(struct ln_disk *d, int status, const char *cause) {
    bool is_full = status == -ENOSPC || status == -EDQUOT;
    ln_disk_describe(d, &d->failure, "write to", status, cause);
    if (is_full)
        d->full = status;
    else
        d->failed = status;
    return is_full;
}

void ln_disk_set_full(struct ln_disk *d) {
    d->full = -ENOSPC;
}

/* ---- opening and closing */

int ln_disk_init(struct ln_disk *d, struct ln_store_sim *sim, const char *dir, size_t cache) {
    *d = (struct ln_disk){.sim = sim, .cache = cache, .lock_fd = -1};
    if (!dir)
        return LN_OK;
    size_t size = strlen(dir) + 1;
    d->dir = malloc(size);
    if (!d->dir)
        return -ENOMEM;
    memcpy(d->dir, dir, size);
    return LN_OK;
}

void ln_disk_free(struct ln_disk *d) {
    free(d->key.data);
    free(d->scrub_from);
    free(d->dir);
}

static int open_engine(struct ln_disk *d, struct ln_detail *detail) {
    struct ln_engine_options options = {.cache = d->cache,
                                        .disk = d->sim && d->ops->durable ? &d->sim->disk : NULL};
    struct ln_detail cause = {{0}};
    char *path = NULL;
    if (d->dir && asprintf(&path, "%s/db", d->dir) < 0)
        return ln_disk_describe(d, detail, "open", -ENOMEM, NULL);
    int rc = d->ops->open(path, &options, &cause, &d->engine);
    free(path);
    return rc == LN_OK ? LN_OK : ln_disk_describe(d, detail, "open", rc, cause.text);
}

/* Format 1 had the same rows, but none of ours, and users' keys from FF FF on as they are. */
static int check_upgrade(struct ln_disk *d, struct ln_detail *detail) {
    struct ln_engine_iter *it = d->ops->iter_open(d->engine, NULL);
    struct ln_overlay_row row;
    struct ln_detail cause = {{0}};
    if (!it)
        return ln_disk_describe(d, detail, "open", -ENOMEM, NULL);
    d->ops->iter_seek(it, LN_SYSTEM_START, 2);
    int rc = d->ops->iter_row(it, &cause, &row);
    d->ops->iter_close(it);
    if (rc == LN_OK)
        return ln_detail_set(
            detail, LN_EVERSION,
            "data directory %s has format 1 with keys that begin with FF FF, which "
            "cannot be upgraded; copy its rows with the lunode that made it",
            d->dir);
    if (rc != LN_EOF)
        return ln_disk_describe(d, detail, "read from", rc, cause.text);
    return ln_store_dir_upgrade(d->dir, d->ops->name, detail);
}

int ln_disk_open(struct ln_disk *d, const struct ln_store_options *options,
                 const struct ln_engine_ops *ops, struct ln_detail *detail) {
    char name[LN_STORE_DIR_ENGINE] = "memory";
    bool upgrade = false;
    int rc = LN_OK;
    if (d->dir && !d->sim)
        rc = ln_store_dir_open(d->dir, options->create, options->engine, detail, name, &upgrade,
                               &d->lock_fd);
    if (rc != LN_OK)
        return rc;
    d->ops = ops ? ops : ln_engine_find(name);
    rc = open_engine(d, detail);
    return rc == LN_OK && upgrade ? check_upgrade(d, detail) : rc;
}

void ln_disk_adopt_files(struct ln_disk *d, struct ln_store_files *files) {
    d->ops = files->ops;
    d->engine = files->engine;
    d->lock_fd = files->lock_fd;
    *files = LN_STORE_FILES_CLOSED;
}

struct ln_store_files ln_disk_take_files(struct ln_disk *d) {
    struct ln_store_files files = {.ops = d->ops, .engine = d->engine, .lock_fd = d->lock_fd};
    d->engine = NULL;
    d->lock_fd = -1;
    ln_gaps_clear(&d->write_gaps);
    return files;
}

void ln_store_files_close(struct ln_store_files *files) {
    if (files->engine)
        files->ops->close(files->engine);
    if (files->lock_fd >= 0)
        close(files->lock_fd);
    *files = LN_STORE_FILES_CLOSED;
}

void ln_disk_close_engine(struct ln_disk *d) {
    if (d->engine)
        d->ops->close(d->engine);
    d->engine = NULL;
    ln_gaps_clear(&d->write_gaps);
}

int ln_disk_reopen(struct ln_disk *d) {
    int rc = open_engine(d, &d->failure);
    if (rc == LN_OK) {
        d->full = LN_OK;
        d->guard.is_reopened = true;
        d->failure.text[0] = '\0';
    }
    return rc;
}

/* ---- reading */

int ln_disk_get(struct ln_disk *d, struct ln_engine_snapshot *snapshot, const void *key,
                size_t klen, struct ln_detail *detail, char **value, size_t *len) {
    const char *stored;
    size_t stored_len;
    struct ln_detail cause;
    cause.text[0] = '\0';
    int rc = ln_stored_key(&d->key, key, klen, &stored, &stored_len);
    if (rc == LN_OK)
        rc = d->ops->get(d->engine, snapshot, stored, stored_len, &cause, value, len);
    if (rc != LN_OK && rc != -ENOENT)
        ln_disk_note_failure(d, detail, "read from", rc, cause.text);
    return rc;
}
