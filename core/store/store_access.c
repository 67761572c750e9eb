/* The functions of the store that one part implements alone. */
#include "store_heads.h"
#include "store_impl.h"
#include "store_work.h"

/* ---- the disk */

uint64_t ln_store_failures(const struct ln_store *s, int *status, const struct ln_detail **detail) {
    return ln_disk_failures(&s->disk, status, detail);
}

int ln_store_scrub(struct ln_store *s, size_t bytes, struct ln_detail *detail) {
    return ln_disk_scrub(&s->disk, bytes, detail);
}

/* ---- usage */

int(ln_store_mark_use)(struct ln_store *s, uint32_t mark, bool small) {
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
    return ln_reader_get(&s->reader, key, klen, detail, value);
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
