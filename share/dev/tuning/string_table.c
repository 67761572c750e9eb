/* Resizes Lua's table of short strings: see string_table.h. */
#define STRING_TABLE_C
#include "string_table.h"

#include "lmem.h"

enum { GROUP = 8 };

static TString *toggle_pending(TString *chain) {
    return (TString *)((uintptr_t)chain ^ PENDING);
}

static void insert_chain(TString *chain, TString **buckets, int size) {
    for (TString *next; chain; chain = next) {
        TString **bucket = &buckets[lmod(chain->hash, size)];
        next = chain->u.hnext;
        chain->u.hnext = *bucket;
        *bucket = chain;
    }
}

void ln_split_strings(stringtable *table, int bucket) {
    int half = table->size / 2, first = bucket % half / GROUP * GROUP;
    for (int i = first; i < first + GROUP && i < half; i++) {
        TString *chain = toggle_pending(table->hash[i]);
        table->hash[i] = table->hash[half + i] = NULL;
        insert_chain(chain, table->hash, table->size);
    }
}

/* REQUIRES: the lower half has all strings. */
static void defer_split(stringtable *table) {
    for (int i = 0, half = table->size / 2; i < half; i++) {
        table->hash[i] = toggle_pending(table->hash[i]);
        table->hash[half + i] = toggle_pending(NULL);
    }
}

/* Without memory, the size stays as it is. */
void luaS_resize(lua_State *L, int size) {
    stringtable *table = &G(L)->strt;
    int old = table->size;
    lua_assert(size == old * 2 || size == old / 2);
    for (int i = 0; i < old / 2; i += GROUP)
        (void)find_bucket(table, (unsigned)i);
    for (int i = size; i < old; i++)
        insert_chain(table->hash[i], table->hash, size);
    TString **buckets = luaM_reallocvector(L, table->hash, old, size, TString *);
    if (buckets) {
        table->hash = buckets;
        table->size = size;
    }
    if (table->size > (size < old ? size : old))
        defer_split(table);
    /* Growth is no garbage, and as a debt it would make the collector's next step a whole cycle. */
    if (table->size > old)
        luaE_setdebt(G(L), G(L)->GCdebt - (l_mem)old * (l_mem)sizeof *buckets);
}
