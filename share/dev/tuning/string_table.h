/* Included before Lua's lstring.c, to rehash its table of short strings incrementally.
 *
 * When that table doubles, Lua moves every string in one step, with a cache miss for each. Here the
 * strings stay in the lower half, and all buckets are tagged as pending. The first access to a
 * pending bucket rehashes its group, so few groups are left by the next resize. */
#define LUA_CORE
#include "lprefix.h"

#include "lstring.h"

#include <stdint.h>

enum { PENDING = 1 };

LUAI_FUNC void ln_split_strings(stringtable *table, int bucket);

static inline int find_bucket(stringtable *table, unsigned hash) {
    int bucket = lmod(hash, table->size);
    if (l_unlikely((uintptr_t)table->hash[bucket] & PENDING))
        ln_split_strings(table, bucket);
    return bucket;
}

#ifndef STRING_TABLE_C
#pragma weak luaS_resize /* string_table.c replaces it */

/* Lua's lookups have the table in a variable `tb`. This one is for its unused rehashing loop. */
static stringtable *const tb;
#undef lmod
#define lmod(hash, size) find_bucket(tb, hash)
#endif
