/* What the functions of lunode.service.handler share: their upvalues, and reads of the running
 * handler's rows. All of it REQUIRES that the running C function has these upvalues. */
#ifndef LUNODE_BINDINGS_HANDLER_H
#define LUNODE_BINDINGS_HANDLER_H

#include "common.h"

#include <stdbool.h>

/* The upvalues: the state, the hooks, and from `ctx` on field names, as C strings are slower. */
#define UPVALUES(X)                                                                                \
    X(of_ctx), X(of_store), X(encode), X(decode), X(prefix_of), X(check_write), X(resolve),        \
        X(prepare), X(ctx), X(store), X(prefix), X(rows), X(is_writable), X(failure), X(get),      \
        X(put), X(args), X(runner), X(call), X(n)
#define AS_INDEX(name) UP_##name
#define AS_TEXT(name)  #name
enum { UP_state = 1, UPVALUES(AS_INDEX), UP_END };
#define UP(name)                 lua_upvalueindex(UP_##name)
#define GET_FIELD(L, from, name) (lua_pushvalue(L, UP(name)), lua_gettable(L, from))

enum { LN_GET_STEPS = 120, LN_PUT_STEPS = 320 }; /* see ln_meter_spend */

/* Counts work against the handler's limits, which may raise or suspend it. */
void ln_handler_spend(lua_State *L, size_t steps);

/* Whether a migration is in progress, or the running handler is a `migrate`. */
bool ln_handler_is_changing_schema(lua_State *L);

/* Pushes the running handler's lunode.service.operation. */
void ln_handler_push_operation(lua_State *L);

/* Both push the value of a row, or nil, and return its stored size. `op` and `row` are absolute
 * indexes. With `converts`, a migration in progress applies. The second takes a buffer that is on
 * top of the stack, and leaves one more slot below the value. */
size_t ln_handler_read(lua_State *L, int op, int row, bool converts);
size_t ln_handler_read_buffer(lua_State *L, int op, luaL_Buffer *row, bool converts);

/* Pushes the method of op.rows whose name is at an index, and op.rows as its first argument. */
void ln_handler_push_method(lua_State *L, int op, int name);

/* A Lua function (hooks): returns the functions of tables.c. */
int ln_handler_bind_tables(lua_State *L);

#endif
