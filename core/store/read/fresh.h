/* Prefixes whose rows are all in the layers. A read that does not find such a row there skips the
 * engine, which takes microseconds to find nothing.
 *
 * A prefix is fresh if no row had it when it was added, and for as long as every layer written
 * since is in memory. The newest few are remembered. The prefix of lent rows is always fresh,
 * because they never reach the engine. Zeroed, the set is empty. Only the loop's thread uses it. */
#ifndef LUNODE_FRESH_H
#define LUNODE_FRESH_H

#include "overlay.h"

enum { LN_FRESH_PREFIXES = 8 };

struct ln_fresh_prefix {
    uint64_t number; /* the layer that was active when it was added */
    unsigned scans;  /* the scans that have bypassed the range cache */
    size_t len;
    char prefix[16];
};

/* All fields are private. */
struct ln_fresh {
    size_t count;
    struct ln_fresh_prefix lent;
    struct ln_fresh_prefix list[LN_FRESH_PREFIXES]; /* the oldest first */
};

/* number: that of the active layer. An empty or long prefix is ignored. */
void ln_fresh_add(struct ln_fresh *set, const void *prefix, size_t len, uint64_t number);
/* len 0: no rows are lent. REQUIRES: len <= 16. */
void ln_fresh_set_lent(struct ln_fresh *set, const void *prefix, size_t len);
/* The layers up to this number have left memory. */
void ln_fresh_expire(struct ln_fresh *set, uint64_t number);

bool ln_fresh_has_key(const struct ln_fresh *set, const void *key, size_t klen);
/* REQUIRES: from < to. */
bool ln_fresh_has_range(const struct ln_fresh *set, const char *from, size_t from_len,
                        const char *to, size_t to_len);
/* Whether a scan at this key should bypass the range cache. Counts the scan. */
bool ln_fresh_bypasses_cache(struct ln_fresh *set, const void *key, size_t klen);

#endif
