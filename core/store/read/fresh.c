#include "fresh.h"

#include <assert.h>
#include <string.h>

static bool begins(const void *key, size_t klen, const struct ln_fresh_prefix *f) {
    return klen >= f->len && memcmp(key, f->prefix, f->len) == 0;
}

void ln_fresh_add(struct ln_fresh *set, const void *prefix, size_t len, uint64_t number) {
    struct ln_fresh_prefix *f = set->list;
    if (len == 0 || len > sizeof f->prefix)
        return;
    if (set->count == LN_FRESH_PREFIXES)
        memmove(f, f + 1, --set->count * sizeof *f);
    f += set->count++;
    *f = (struct ln_fresh_prefix){.number = number, .len = len};
    memcpy(f->prefix, prefix, len);
}

void ln_fresh_set_lent(struct ln_fresh *set, const void *prefix, size_t len) {
    assert(len <= sizeof set->lent.prefix);
    memcpy(set->lent.prefix, prefix, len);
    set->lent.len = len;
}

void ln_fresh_expire(struct ln_fresh *set, uint64_t number) {
    size_t gone = 0; /* they are in the order of their numbers */
    while (gone < set->count && set->list[gone].number <= number)
        gone++;
    set->count -= gone;
    if (gone > 0)
        memmove(set->list, set->list + gone, set->count * sizeof *set->list);
}

bool ln_fresh_has_key(const struct ln_fresh *set, const void *key, size_t klen) {
    if (set->lent.len > 0 && begins(key, klen, &set->lent))
        return true;
    for (size_t i = set->count; i > 0; i--)
        if (begins(key, klen, &set->list[i - 1]))
            return true;
    return false;
}

/* Lent rows, and many fresh ones, are gone after a few scans. Their pages would stay behind empty,
 * and lengthen the search that every write makes in the cache. */
bool ln_fresh_bypasses_cache(struct ln_fresh *set, const void *key, size_t klen) {
    enum { FEW_SCANS = 4 };
    for (struct ln_fresh_prefix *f = set->list; f < set->list + set->count; f++) {
        if (f->scans < FEW_SCANS && begins(key, klen, f)) {
            f->scans++;
            return true;
        }
    }
    return set->lent.len > 0 && begins(key, klen, &set->lent);
}

/* Whether `to` is the end of what has the prefix, or lies before it. */
static bool ends_within(const struct ln_fresh_prefix *f, const char *to, size_t to_len) {
    char past[sizeof f->prefix];
    size_t len = f->len;
    memcpy(past, f->prefix, len);
    while (len > 0 && past[len - 1] == (char)0xff)
        len--;
    if (len == 0)
        return begins(to, to_len, f);
    past[len - 1]++;
    return ln_key_compare(to, to_len, past, len) <= 0;
}

bool ln_fresh_has_range(const struct ln_fresh *set, const char *from, size_t from_len,
                        const char *to, size_t to_len) {
    if (set->lent.len > 0 && begins(from, from_len, &set->lent))
        return ends_within(&set->lent, to, to_len);
    for (size_t i = set->count; i > 0; i--)
        if (begins(from, from_len, &set->list[i - 1]))
            return ends_within(&set->list[i - 1], to, to_len);
    return false;
}
