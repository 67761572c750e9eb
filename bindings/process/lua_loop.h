/* How bindings reach the loop of a Lua state, and how C calls back into Lua. */
#ifndef LUNODE_BINDINGS_LUA_LOOP_H
#define LUNODE_BINDINGS_LUA_LOOP_H

#include "common.h"
#include "loop.h"

#include <stdbool.h>

/* One per Lua state, made by the first module that asks; the state owns it. Raises when out of
 * memory or descriptors. */
struct ln_loop *ln_lua_loop(lua_State *L);

/* The main thread of a state: callbacks run there, because the coroutine that registered them may
 * be dead. */
lua_State *ln_lua_main(lua_State *L);

/* Calls fn(p, …) from C, protected, with the nargs values on top of the stack, which it pops: fn, a
 * C function that finds p as a light userdata at 1, may raise and allocate as it likes. An error
 * goes to loop.on_error with its traceback; then false. */
bool ln_protect(lua_State *L, lua_CFunction fn, void *p, int nargs);

/* The registry's key of the function that logs an error which no loop.on_error handles. */
#define LN_ERROR_LOGGER "lunode.error_logger"

/* Logs the string at a positive index, in the log's format if there is a function for that. */
void ln_log_error(lua_State *L, int index, bool is_request);

/* Hands the error on top of the stack, which stays there, to loop.on_error. With is_request it
 * arose in serving a client, so it does not change the exit code of a script. */
void ln_report(lua_State *L, bool is_request);

/* Keeps the value at index from being collected: returns a reference for ln_unpin. */
int ln_pin(lua_State *L, int index);
void ln_unpin(lua_State *L, int *ref);

/* Whether the value at index is a function. A callable table, such as a spy in a spec, is first
 * replaced there by a function that calls it. */
bool ln_to_callback(lua_State *L, int index);

/* The same for an argument; raises if it cannot be called. */
void ln_check_callback(lua_State *L, int index);

/* Seconds as a script gives them → nanoseconds. Raises on NaN and negative numbers. */
int64_t ln_check_seconds(lua_State *L, int index);

#endif
