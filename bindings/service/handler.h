/* What the functions of lunode.service.handler share: their upvalues, and access to the running
 * handler's rows. All of it REQUIRES that the running C function has these upvalues. */
#ifndef LUNODE_BINDINGS_HANDLER_H
#define LUNODE_BINDINGS_HANDLER_H

#include "common.h"
#include "row_set.h"

#include <stdbool.h>

/* The upvalues: the state, the hooks, and from `ctx` on field names, as C strings are slower. */
#define UPVALUES(X)                                                                                \
    X(of_ctx), X(of_store), X(decode), X(prefix_of), X(check_write), X(resolve), X(prepare),       \
        X(ctx), X(store), X(prefix), X(rows), X(is_writable), X(failure), X(get), X(put), X(args), \
        X(runner), X(call), X(n)
#define AS_INDEX(name) UP_##name
#define AS_TEXT(name)  #name
enum { UP_state = 1, UPVALUES(AS_INDEX), UP_END };
#define UP(name)                 lua_upvalueindex(UP_##name)
#define GET_FIELD(L, from, name) (lua_pushvalue(L, UP(name)), lua_gettable(L, from))

enum { LN_SHORT_TEXT = 512 }; /* bytes of a key or a value that is copied to the C stack */
enum { LN_GET_STEPS = 120, LN_PUT_STEPS = 320 }; /* see ln_meter_spend */

/* Counts work against the handler's limits, which may raise or suspend it. */
void ln_handler_spend(lua_State *L, size_t steps);

/* Whether a migration is in progress, or the running handler is a `migrate`. */
bool ln_handler_is_changing_schema(lua_State *L);

/* Pushes the running handler's lunode.service.operation. */
void ln_handler_push_operation(lua_State *L);

/* Concatenates the strings at `count` absolute indexes: in `room` if they fit, and otherwise as a
 * string that it pushes. */
struct ln_bytes ln_handler_join(lua_State *L, char room[LN_SHORT_TEXT], int count,
                                const int *indexes);

/* Encodes the value at an absolute index as MessagePack, and places it likewise. Returns NULL if it
 * has no encoding, or is so large that it has to be metered: `msgpack.encode` then decides. */
struct ln_bytes ln_handler_encode(lua_State *L, char room[LN_SHORT_TEXT], int value);

/* Pushes the value of a row, or nil, and returns its stored size. `op` is an absolute index. With
 * `converts`, a migration in progress applies. */
size_t ln_handler_read(lua_State *L, int op, struct ln_bytes row, bool converts);

/* Where writes go: to rows:put, or without Lua strings to a set if that is all the method does. */
struct ln_target {
    struct ln_row_set *set;
    int index; /* of the set; or of the method, which follows the rows */
};

/* The target is valid while the values that this pushes are on the stack. */
struct ln_target ln_handler_push_target(lua_State *L, int op);

void ln_handler_write(lua_State *L, struct ln_target target, struct ln_bytes row,
                      struct ln_bytes value);

/* A Lua function (hooks): returns the functions of tables.c. */
int ln_handler_bind_tables(lua_State *L);

#endif
