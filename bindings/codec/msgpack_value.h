/* Lua values as MessagePack and back: what lunode.msgpack and connections that decode it share. */
#ifndef LUNODE_BINDINGS_MSGPACK_VALUE_H
#define LUNODE_BINDINGS_MSGPACK_VALUE_H

#include "common.h"
#include "msgpack.h"

#include <stdbool.h>

#define LN_MSGPACK_NULL_TYPE  "lunode.msgpack.null"
#define LN_MSGPACK_ARRAY_TYPE "lunode.msgpack.array" /* metatables of tables */
#define LN_MSGPACK_MAP_TYPE   "lunode.msgpack.map"
#define LN_MSGPACK_BIN_TYPE   "lunode.msgpack.bin" /* userdata: struct ln_msgpack_blob */
#define LN_MSGPACK_EXT_TYPE   "lunode.msgpack.ext"
#define LN_EMPTY_ARRAY_TYPE   "cjson.empty_array" /* a userdata that is encoded as an empty array */

/* Its bytes are a string, user value 1. */
struct ln_msgpack_blob {
    int8_t type; /* of an ext */
};

/* The null and the metatables by their address, which is quicker than by their name. */
struct ln_msgpack_types {
    const void *null, *array, *map, *bin, *ext;
};

/* User values of the types' own userdata. */
enum {
    LN_MSGPACK_USER_NULL = 1,
    LN_MSGPACK_USER_MAP,
    LN_MSGPACK_USER_BIN,
    LN_MSGPACK_USER_EXT,
    LN_MSGPACK_USER_VALUES = LN_MSGPACK_USER_EXT
};

/* Pushes the userdata that holds the types, made at the first call, and returns them; the registry
 * keeps them. */
const struct ln_msgpack_types *ln_msgpack_push_types(lua_State *L);

/* Counts the pairs of the table at an absolute index, and tells whether their keys are 1 … n. */
size_t ln_msgpack_count_pairs(lua_State *L, int table, bool *is_array);

/* Whether the full userdata at index has an encoding. */
bool ln_msgpack_encodes_userdata(lua_State *L, const struct ln_msgpack_types *types, int index);

/* Appends the value at index to out, or raises with out as it was. Runs no Lua code. */
void ln_msgpack_encode(lua_State *L, const struct ln_msgpack_types *types, struct ln_buffer *out,
                       int index);

/* The same, but returns false, with out as it was, as soon as the value takes more than max bytes.
 */
bool ln_msgpack_encode_within(lua_State *L, const struct ln_msgpack_types *types,
                              struct ln_buffer *out, int index, size_t max);

/* The same, but also returns false where that would raise. */
bool ln_msgpack_try_encode(lua_State *L, const struct ln_msgpack_types *types,
                           struct ln_buffer *out, int index, size_t max);

/* Appends the MessagePack-RPC response [1, id, nil, value at the absolute index]. False, with out
 * as it was, where the function above would return false or raise. */
bool ln_msgpack_encode_response(lua_State *L, const struct ln_msgpack_types *types,
                                struct ln_buffer *out, lua_Integer id, int index, size_t max);

/* Whether the value at index has to be charged before it is encoded. */
bool ln_msgpack_is_metered(lua_State *L, int index);

/* Charges the running meter (meter.h) for the time and memory of encoding the table at index, whose
 * shared parts may make it far larger than it is in memory. An encoder can be neither suspended nor
 * stopped; this can. False, with no memory charged, if it takes much more than max bytes. */
bool ln_msgpack_charge(lua_State *L, const struct ln_msgpack_types *types, int index, size_t max,
                       int max_depth);

/* Whether the value in the bytes, which ln_msgpack_scan has found complete, has more than `max`
 * arrays and maps. One byte can become a table, so these decide the memory that it takes. */
bool ln_msgpack_exceeds_tables(const char *data, size_t size, size_t max);

/* Pushes the value in the bytes, which ln_msgpack_scan has found complete. keep_bin: bin as the
 * userdata that encodes as such, else as strings. False, with nothing pushed and *error told, where
 * Lua cannot have it, or where the numeric keys of its maps collide more than max_collisions times.
 */
bool ln_msgpack_push(lua_State *L, const char *data, size_t size, bool keep_bin,
                     uint64_t max_collisions, const char **error);

/* Puts a blob of the type, which is LN_MSGPACK_USER_BIN or _EXT, in place of the string on top of
 * the stack. */
void ln_msgpack_new_blob(lua_State *L, int user_value, int8_t type);

/* Whether the value is the null of cjson and of OpenResty, which is encoded as our own. */
static inline bool ln_is_null_pointer(lua_State *L, int index) {
    return lua_islightuserdata(L, index) && !lua_touserdata(L, index);
}

#endif
