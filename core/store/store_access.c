/* The functions of the store that one part implements. */
#include "store_heads.h"
#include "store_impl.h"

/* ---- the disk */

uint64_t ln_store_failures(const struct ln_store *s, int *status, const struct ln_detail **detail) {
    return ln_disk_failures(&s->disk, status, detail);
}

int ln_store_scrub(struct ln_store *s, size_t bytes, struct ln_detail *detail) {
    return ln_disk_scrub(&s->disk, bytes, detail);
}

/* ---- usage */

int ln_store_mark_use(struct ln_store *s, uint32_t mark, bool small) {
    return ln_usage_set_mark(&s->usage, mark, small);
}

uint32_t ln_store_last_use(const struct ln_store *s, const void *key, size_t klen) {
    return ln_usage_last_mark(&s->usage, ln_host_hash(&s->host, key, klen));
}

void ln_store_on_work(struct ln_store *s, size_t rows, void (*fn)(void *arg), void *arg) {
    ln_usage_on_work(&s->usage, rows, fn, arg);
}

void ln_store_count_work(struct ln_store *s, size_t rows, size_t bytes) {
    ln_usage_count_work(&s->usage, rows, bytes);
}

/* ---- the reader */

int ln_store_get(struct ln_store *s, const void *key, size_t klen, struct ln_detail *detail,
                 struct ln_value *value) {
    int rc = ln_reader_get(&s->reader, key, klen, detail, value);
    if (ln_reader_was_short(&s->reader) && ln_store_count_cold_read(s))
        ln_store_tell(s);
    return rc;
}

void ln_store_ahead(const struct ln_store *s, const struct ln_store_key *keys, size_t count) {
    ln_reader_ahead(&s->reader, keys, count);
}

int ln_store_scan(struct ln_store *s, const void *from, size_t from_len, const void *to,
                  size_t to_len, bool reverse, struct ln_scan **out) {
    return ln_reader_scan(&s->reader, from, from_len, to, to_len, reverse, out);
}

int ln_store_scan_heads(struct ln_store *s, const void *from, size_t from_len, const void *to,
                        size_t to_len, struct ln_scan **out) {
    return ln_reader_scan_heads(&s->reader, from, from_len, to, to_len, out);
}

int ln_store_walk(struct ln_store *s, const struct ln_walk *range) {
    return ln_reader_walk(&s->reader, range);
}

bool ln_store_load(struct ln_store *s, const char *from, size_t from_len, const char *to,
                   size_t to_len, uint64_t count) {
    return ln_reader_load(&s->reader, from, from_len, to, to_len, count);
}

void ln_store_fresh(struct ln_store *s, const void *prefix, size_t len) {
    ln_reader_fresh(&s->reader, prefix, len);
}

/* ---- the writer */

int ln_store_put(struct ln_store *s, const void *key, size_t klen, const void *value, size_t vlen) {
    return ln_writer_put(&s->writer, key, klen, value, vlen);
}

int ln_store_put_new(struct ln_store *s, const void *key, size_t klen, const void *value,
                     size_t vlen) {
    return ln_writer_put_new(&s->writer, key, klen, value, vlen);
}

bool ln_store_patch(struct ln_store *s, const void *key, size_t klen, size_t offset,
                    const void *bytes, size_t len) {
    return ln_writer_patch(&s->writer, key, klen, offset, bytes, len);
}

int ln_store_delete(struct ln_store *s, const void *key, size_t klen) {
    return ln_writer_delete(&s->writer, key, klen);
}

int ln_store_delete_range(struct ln_store *s, const void *from, size_t from_len, const void *to,
                          size_t to_len) {
    return ln_writer_delete_range(&s->writer, from, from_len, to, to_len);
}

bool ln_store_wrote(const struct ln_store *s, const void *key, size_t klen) {
    return ln_writer_wrote(&s->writer, key, klen);
}

bool ln_store_refuse_writes(struct ln_store *s, bool refuses) {
    return ln_writer_refuse_writes(&s->writer, refuses);
}

uint64_t ln_store_digest(struct ln_store *s) {
    return ln_writer_digest(&s->writer);
}

void ln_store_begin(struct ln_store *s) {
    ln_writer_begin(&s->writer);
}

void ln_store_rollback(struct ln_store *s) {
    ln_writer_rollback(&s->writer);
}

void ln_store_save(struct ln_store *s) {
    ln_writer_save(&s->writer);
}

bool ln_store_restore(struct ln_store *s) {
    return ln_writer_restore(&s->writer);
}

void ln_store_lend(struct ln_store *s, const void *prefix, size_t len) {
    ln_writer_lend(&s->writer, prefix, len);
}

int ln_store_track(struct ln_store *s, const void *from, size_t from_len, const void *to,
                   size_t to_len, size_t limit, struct ln_detail *detail, struct ln_tracker **out) {
    return ln_writer_track(&s->writer, from, from_len, to, to_len, limit, detail, out);
}

uint64_t ln_store_applied(const struct ln_store *s) {
    return s->writer.index;
}
