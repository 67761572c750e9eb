/* The scrub reads all rows, a part at a time, so that the engine verifies their checksums. */
#include "disk.h"
#include "wal_repair.h"

#include <errno.h>
#include <limits.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

static int read_rows(struct ln_disk *d, struct ln_engine_iter *iter, size_t bytes,
                     struct ln_detail *cause) {
    struct ln_overlay_row row;
    size_t done = 0;
    int rc;
    d->ops->iter_seek(iter, d->scrub_from ? d->scrub_from : "", d->scrub_from_len);
    while ((rc = d->ops->iter_row(iter, cause, &row)) == LN_OK && done <= bytes) {
        done += row.klen + row.vlen + 1;
        d->ops->iter_next(iter);
    }
    free(d->scrub_from);
    d->scrub_from = rc == LN_OK ? malloc(row.klen + 1) : NULL;
    d->scrub_from_len = d->scrub_from ? row.klen : 0;
    if (d->scrub_from)
        memcpy(d->scrub_from, row.key, row.klen);
    return rc;
}

/* The engine reads these files only when it opens, and then it is too late to save the rows. */
static int finish_pass(const struct ln_disk *d, struct ln_detail *cause) {
    char path[PATH_MAX];
    if (d->sim || !d->dir || snprintf(path, sizeof path, "%s/db", d->dir) >= (int)sizeof path)
        return LN_EOF;
    int rc = ln_wal_verify(path, cause);
    return rc == LN_ECORRUPT || rc == -EIO ? rc : LN_EOF;
}

int ln_disk_scrub(struct ln_disk *d, size_t bytes, struct ln_detail *detail) {
    if (!d->engine || !d->ops->durable)
        return LN_EOF;
    /* An iterator of a snapshot leaves the engine's block cache alone. */
    struct ln_engine_snapshot *view = d->ops->snapshot(d->engine);
    struct ln_engine_iter *iter = view ? d->ops->iter_open(d->engine, view) : NULL;
    struct ln_detail cause = {{0}};
    int rc = d->ops->scrub ? d->ops->scrub(d->engine, &cause) : LN_OK;
    if (rc == LN_OK)
        rc = iter ? read_rows(d, iter, bytes, &cause) : -ENOMEM;
    if (rc == LN_EOF)
        rc = finish_pass(d, &cause);
    if (iter)
        d->ops->iter_close(iter);
    if (view)
        d->ops->release(d->engine, view);
    return rc == LN_OK || rc == LN_EOF
               ? rc
               : ln_disk_note_failure(d, detail, "read from", rc, cause.text);
}
