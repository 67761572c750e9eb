/* What the bindings share. Those in io/ and store/ check arguments, call core and push results. The
 * others also have logic that works on Lua's values: codecs, kv's fast paths, execution limits.
 *
 * Order inside a binding: check all arguments → create the closed box with its metatable → acquire
 * → publish. Nothing that was malloc'd lives across a call that may raise.
 *
 * A box is the userdata that a script holds for an object of core's. It points to the object, or to
 * NULL once that is closed. While the object is active, the registry refers to the box, so that it
 * is not collected. Its callbacks are in a user value of the box, not in the registry: so a
 * callback that refers to its own connection can be collected with it.
 *
 * Core calls back into Lua only through lua_loop.h and lua_process.h. An error in a callback,
 * or a lack of memory, closes that one connection with ECALLBACK and goes to loop.on_error. */
#ifndef LUNODE_BINDINGS_COMMON_H
#define LUNODE_BINDINGS_COMMON_H

#include "status.h"

#include <lauxlib.h>
#include <lua.h>
#include <stdbool.h>
#include <stdint.h>

/* Pushes `nil, message, code` and returns 3. detail may be NULL, or empty: then the status's own
 * text. */
int ln_push_failure(lua_State *L, int status, const struct ln_detail *detail);

/* The address of the metatable of the value at index, or NULL. */
const void *ln_metatable(lua_State *L, int index);

/* The userdata at index, if it is of this size and begins with the tag (the address of something
 * static), or NULL: much quicker than to look its metatable up by the type's name. */
void *ln_test_tagged(lua_State *L, int index, const void *tag, size_t size);

/* The same for a method's own object, at 1; raises on anything else. */
void *ln_check_tagged(lua_State *L, const void *tag, size_t size, const char *type);

/* Makes a metatable whose __gc and __close are `close`, and whose __index holds the methods,
 * unless the type exists. */
void ln_new_type(lua_State *L, const char *name, const luaL_Reg *methods, lua_CFunction close);

/* Pushes a userdata of zeros for a module to keep as its functions' upvalue, and returns its
 * memory. */
void *ln_new_state(lua_State *L, size_t size, int user_values, const char *name, lua_CFunction gc);

/* Set a field of the table on top of the stack. */
void ln_set_integer(lua_State *L, const char *name, lua_Integer value);
void ln_set_count(lua_State *L, const char *name, uint64_t value);
void ln_set_number(lua_State *L, const char *name, lua_Number value);
void ln_set_boolean(lua_State *L, const char *name, bool value);
void ln_set_string(lua_State *L, const char *name, const char *value);

/* Lists of options' names end with NULL. */

/* Raises that there is no option of that name, and which one was probably meant. */
int ln_unknown_option(lua_State *L, const char *key, const char *const names[]);

/* Raises so where the table at index has a key that is not among the names. */
void ln_check_names(lua_State *L, int index, const char *const names[]);

int luaopen_lunode_decoder(lua_State *L);
int luaopen_lunode_geo(lua_State *L);
int luaopen_lunode_gzip(lua_State *L);
int luaopen_lunode_hash(lua_State *L);
int luaopen_lunode_rdb_bytes(lua_State *L);
int luaopen_lunode_base64(lua_State *L);
int luaopen_lunode_batch(lua_State *L);
int luaopen_lunode_bits(lua_State *L);
int luaopen_lunode_budget(lua_State *L);
int luaopen_lunode_file_io(lua_State *L);
int luaopen_lunode_password_io(lua_State *L);
int luaopen_lunode_node_store_thread(lua_State *L);
int luaopen_lunode_hll(lua_State *L);
int luaopen_lunode_http_parser(lua_State *L);
int luaopen_lunode_json(lua_State *L);
int luaopen_lunode_lcs(lua_State *L);
int luaopen_lunode_limit(lua_State *L);
int luaopen_lunode_log(lua_State *L);
int luaopen_lunode_loop(lua_State *L);
int luaopen_lunode_msgpack(lua_State *L);
int luaopen_lunode_nearby(lua_State *L);
int luaopen_lunode_probe(lua_State *L);
int luaopen_lunode_program(lua_State *L);
int luaopen_lunode_ranks(lua_State *L);
int luaopen_lunode_resp(lua_State *L);
int luaopen_lunode_runner(lua_State *L);
int luaopen_lunode_score(lua_State *L);
int luaopen_lunode_script(lua_State *L);
int luaopen_lunode_sim_process(lua_State *L);
int luaopen_lunode_sim_store_core(lua_State *L);
int luaopen_lunode_slot(lua_State *L);
int luaopen_lunode_store(lua_State *L);
int luaopen_lunode_stream(lua_State *L);
int luaopen_lunode_supervisor(lua_State *L);
int luaopen_lunode_tcp_client(lua_State *L);
int luaopen_lunode_tcp_server(lua_State *L);
int luaopen_lunode_udp(lua_State *L);
int luaopen_lunode_watchdog(lua_State *L);

#endif
