/* Puts and deletions, and their digest. */
#include "writer.h"

#include "overlay_impl.h"
#include "reader_changes.h"
#include "tracker.h"

#define XXH_INLINE_ALL
#include <errno.h>
#include <xxhash.h>

void ln_writer_init(struct ln_writer *w, struct ln_host host, struct ln_layers *layers,
                    struct ln_disk *disk, struct ln_reader *reader, struct ln_usage *usage) {
    *w = (struct ln_writer){
        .host = host, .layers = layers, .disk = disk, .reader = reader, .usage = usage};
}

void ln_writer_free(struct ln_writer *w) {
    while (w->trackers)
        ln_tracker_detach(w->trackers);
}

static int written(struct ln_writer *w, int rc, uint64_t digest) {
    if (rc == -ENOMEM)
        return ln_disk_note_failure(w->disk, NULL, "write to", rc, NULL);
    if (rc != LN_OK || w->lending)
        return rc;
    w->digest = digest;
    w->dirty = true;
    if (w->active_since == 0)
        w->active_since = ln_host_now(&w->host) + 1; /* 0: nothing was written */
    return LN_OK;
}

/* Before a write: LN_OK, or why there is none. */
static int may_write(struct ln_writer *w) {
    if (w->lending)
        return LN_OK;
    if (w->refuses) {
        w->has_refused = true;
        return -EROFS;
    }
    if (w->has_lent)
        ln_writer_take_back(w);
    return w->disk->failed ? ln_disk_note_failure(w->disk, NULL, "write to", w->disk->failed, NULL)
                           : LN_OK;
}

bool ln_writer_refuse_writes(struct ln_writer *w, bool refuses) {
    bool has_refused = w->has_refused;
    w->refuses = refuses;
    w->has_refused = false;
    return has_refused;
}

enum write_kind { PUT = 1, DELETE, DELETE_RANGE, DELETE_TO_END };

/* The digest as it will be if this write succeeds. Computed before the write, which may overwrite
 * the memory that its arguments are borrowed from. The product ties a value to its key: with a sum,
 * two keys could swap their values unnoticed. */
__attribute__((flatten)) static uint64_t digest_with(const struct ln_writer *w,
                                                     enum write_kind kind, const void *key,
                                                     size_t klen, const void *value, size_t vlen) {
    return w->digest + (XXH3_64bits(key, klen) | 1) * (XXH3_64bits(value, vlen) + kind);
}

static inline uint64_t next_digest(const struct ln_writer *w, enum write_kind kind, const void *key,
                                   size_t klen, const void *value, size_t vlen) {
    return w->digesting && !w->lending ? digest_with(w, kind, key, klen, value, vlen) : w->digest;
}

uint64_t ln_writer_digest(struct ln_writer *w) {
    w->digesting = true;
    return w->digest;
}

typedef int put_fn(struct ln_overlay *o, uint64_t hash, const void *key, size_t klen,
                   const void *value, size_t vlen);

static int put(struct ln_writer *w, put_fn *fn, const void *key, size_t klen, const void *value,
               size_t vlen) {
    if (klen > LN_STORE_MAX_BYTES || vlen > LN_STORE_MAX_BYTES)
        return -E2BIG;
    int rc = may_write(w);
    if (rc != LN_OK)
        return rc;
    ln_usage_count_work(w->usage, 1, vlen);
    struct ln_overlay *rows = ln_writer_rows(w);
    size_t count = rows->count;
    uint64_t hash = ln_host_hash(&w->host, key, klen);
    ln_usage_touch(w->usage, hash);
    uint64_t digest = next_digest(w, PUT, key, klen, value, vlen);
    ln_reader_before_put(w->reader, hash, (struct ln_overlay_row){key, klen, value, vlen, false});
    rc = fn(rows, hash, key, klen, value, vlen);
    if (rc != LN_OK)
        ln_reader_write_failed(w->reader, key, klen);
    if (rows->count > count)
        ln_reader_after_write(w->reader, hash, key, klen);
    return written(w, rc, digest);
}

int ln_writer_put(struct ln_writer *w, const void *key, size_t klen, const void *value,
                  size_t vlen) {
    return put(w, ln_overlay_put_hashed, key, klen, value, vlen);
}

int ln_writer_put_new(struct ln_writer *w, const void *key, size_t klen, const void *value,
                      size_t vlen) {
    return put(w, ln_overlay_put_new_hashed, key, klen, value, vlen);
}

bool ln_writer_patch(struct ln_writer *w, const void *key, size_t klen, size_t offset,
                     const void *bytes, size_t len) {
    struct ln_overlay_row row = {.key = key, .klen = klen};
    uint64_t hash = ln_host_hash(&w->host, key, klen);
    if (w->disk->failed || w->refuses || w->has_lent ||
        !ln_overlay_patch(ln_writer_rows(w), hash, &row, offset, bytes, len))
        return false;
    ln_usage_touch(w->usage, hash);
    ln_reader_update_row(w->reader, row);
    return written(w, LN_OK, next_digest(w, PUT, row.key, klen, row.value, row.vlen)) == LN_OK;
}

bool ln_writer_wrote(const struct ln_writer *w, const void *key, size_t klen) {
    struct ln_overlay_row row;
    return ln_overlay_get(ln_writer_rows(w), key, klen, &row) && !row.deleted;
}

int ln_writer_delete(struct ln_writer *w, const void *key, size_t klen) {
    if (klen > LN_STORE_MAX_BYTES)
        return -E2BIG;
    int rc = may_write(w);
    if (rc != LN_OK)
        return rc;
    ln_usage_count_work(w->usage, 1, 0);
    uint64_t hash = ln_host_hash(&w->host, key, klen);
    uint64_t digest = next_digest(w, DELETE, key, klen, "", 0);
    ln_reader_before_delete(w->reader, hash, key, klen);
    rc = ln_overlay_delete_hashed(ln_writer_rows(w), hash, key, klen);
    if (rc == LN_OK)
        ln_reader_after_write(w->reader, hash, key, klen);
    else
        ln_reader_write_failed(w->reader, key, klen);
    return written(w, rc, digest);
}

int ln_writer_delete_range(struct ln_writer *w, const void *from, size_t from_len, const void *to,
                           size_t to_len) {
    if (from_len > LN_STORE_MAX_BYTES || to_len > LN_STORE_MAX_BYTES)
        return -E2BIG;
    int rc = may_write(w);
    if (rc != LN_OK)
        return rc;
    uint64_t digest = to ? next_digest(w, DELETE_RANGE, from, from_len, to, to_len)
                         : next_digest(w, DELETE_TO_END, from, from_len, "", 0);
    struct ln_range range = {.from = from, .from_len = from_len, .to = to, .to_len = to_len};
    rc = ln_overlay_delete_range(ln_writer_rows(w), from, from_len, to, to_len);
    if (rc == LN_OK)
        ln_reader_after_delete_range(w->reader, &range);
    return written(w, rc, digest);
}

int ln_writer_corrupt(struct ln_writer *w, const char *key, size_t klen, const char *value,
                      size_t vlen) {
    uint64_t digest = w->digest;
    bool dirty = w->dirty;
    int rc = value ? ln_writer_put(w, key, klen, value, vlen) : ln_writer_delete(w, key, klen);
    w->digest = digest;
    w->dirty = dirty;
    ln_writer_begin(w);
    return rc;
}
