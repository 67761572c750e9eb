/* The rows of one write set as bytes, in the order of their first write. The sets that are not
 * applied yet form a chain; see service/state/pending.lua.
 *
 * All of its memory belongs to Lua: userdata for the rows and their short bytes, and strings for
 * long ones. So an operation's memory limit counts it, and it needs no finalizer. Every function
 * that raises leaves the rows as they were. */
#ifndef LUNODE_BINDINGS_ROW_SET_H
#define LUNODE_BINDINGS_ROW_SET_H

#include "common.h"

#include <stdbool.h>

/* A key or a value that need not be a Lua string. `data` is NULL for the value of a deleted row. */
struct ln_bytes {
    const char *data;
    size_t len;
    int index; /* on the stack, of a string with these bytes; or 0 */
};

/* Of the string at an absolute index. Anything else gives NULL. */
static inline struct ln_bytes ln_to_bytes(lua_State *L, int index) {
    struct ln_bytes bytes = {.index = index};
    bytes.data = lua_tolstring(L, index, &bytes.len);
    return bytes;
}

/* Pushes a string, or nil for NULL. */
static inline void ln_push_bytes(lua_State *L, struct ln_bytes bytes) {
    if (!bytes.data)
        lua_pushnil(L);
    else if (bytes.index)
        lua_pushvalue(L, bytes.index);
    else
        lua_pushlstring(L, bytes.data, bytes.len);
}

struct ln_row_set;

/* The set at an index, or NULL. */
struct ln_row_set *ln_row_set_test(lua_State *L, int index);

/* Pushes the open set of the pending rows at an index, and returns it. For any other value it
 * returns NULL, and pushes nothing. */
struct ln_row_set *ln_row_set_push_open(lua_State *L, int pending);

/* False: neither the set nor an earlier one has the row. A long value is also pushed. A short one
 * is valid until a rollback, or until its set is collected. REQUIRES: the set is on top of the
 * stack. */
bool ln_row_set_find(lua_State *L, const struct ln_row_set *set, struct ln_bytes key,
                     struct ln_bytes *value);

/* `index` is that of the set on the stack. Raises if memory is short. */
void ln_row_set_put(lua_State *L, struct ln_row_set *set, int index, struct ln_bytes key,
                    struct ln_bytes value);

/* The method `put` of pending rows, as a Lua function. */
int ln_pending_put(lua_State *L);

/* Adds the other Lua functions on sets to the table on top of the stack. */
void ln_row_set_add_functions(lua_State *L);

/* ---- for encoding a sealed set */

size_t ln_row_set_count(const struct ln_row_set *set);

/* Notes that a history has this version of a row. REQUIRES: it is the latest so far. */
void ln_row_set_note_version(struct ln_row_set *set, struct ln_bytes key, struct ln_bytes value);

/* The row at a position from 0 on. False if the latest version in the history has its value. */
bool ln_row_set_at(const struct ln_row_set *set, size_t position, struct ln_bytes *key,
                   struct ln_bytes *value);

#endif
