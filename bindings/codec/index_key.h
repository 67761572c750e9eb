/* The keys of a table's indexes, for bindings that need them without a call of lunode.index_key. */
#ifndef LUNODE_BINDINGS_INDEX_KEY_H
#define LUNODE_BINDINGS_INDEX_KEY_H

#include "common.h"

#include <stdbool.h>

/* Where the inputs of a key are on the stack, as absolute indexes. REQUIRES: `prefix`, `tag` and
 * `id` are strings, and `parts` is a table. Only an entry needs the fields from `parts` on. */
struct ln_index_key {
    int prefix, tag, parts, id, spare;
    bool is_unique;
};

/* Appends the row of a record's entry to a buffer. False, with nothing appended, if the record has
 * none. Overwrites the stack at `spare`. */
bool ln_index_key_add_entry(lua_State *L, const struct ln_index_key *index, luaL_Buffer *key,
                            int record, bool *may_collide);

/* Starts a buffer with the prefix of the entries that have the `count` values from the index
 * `first` on. Returns 0, or the position of the first value that does not have its type in `types`.
 */
int ln_index_key_begin_prefix(lua_State *L, const struct ln_index_key *index, luaL_Buffer *key,
                              const char *types, int first, int count);

#endif
