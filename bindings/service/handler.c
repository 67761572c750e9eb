/* lunode.service.handler: the steps of every call around a service's handler: a new ctx, the call
 * under limits, and ctx.store's get, put and delete. Errors, expiry and migrations are policy,
 * which the hooks from service/rows.lua and service/executor.lua supply. Types in service/rows.lua.
 *
 * `bind` makes a set of functions with its own state, because simulated nodes share this module. */
#include "meter.h"
#include "msgpack_value.h"

#include <string.h>

/* The upvalues: the state, the hooks, and field names, which are slower to look up as C strings. */
#define HOOKS(X)                                                                                   \
    X(context_metatable), X(store_metatable), X(encode), X(prefix_of), X(check_write),             \
        X(refuse_value), X(prepare), X(migrate), X(fail)
#define FIELDS(X)                                                                                  \
    X(ctx), X(store), X(prefix), X(rows), X(is_writable), X(failure), X(get), X(put), X(args),     \
        X(runner), X(call)
#define AS_INDEX(name) UP_##name
#define AS_TEXT(name)  #name
enum { UP_state = 1, HOOKS(AS_INDEX), FIELDS(AS_INDEX), UP_END };
#define UP(name)                 lua_upvalueindex(UP_##name)
#define GET_FIELD(L, from, name) (lua_pushvalue(L, UP(name)), lua_gettable(L, from))

enum {
    SMALL_RESULT = 4096,         /* bytes of a string result that is kept as it is */
    MAX_ROW = (1 << 30) - 65536, /* bytes of a key and its value */
    EXPIRES = 0xc1,
    EXPIRY_END = 9, /* see service/rows.lua */
    GET_STEPS = 120,
    PUT_STEPS = 320, /* what the instruction limit and the time slice are charged */
    STEP_BATCH = 4000
};

struct state { /* its user value is the lunode.service.operation */
    bool is_migrating, has_tables;
    size_t steps; /* not reported to the meter yet */
};

static struct state *get_state(lua_State *L) {
    return lua_touserdata(L, UP(state));
}

static int handler_enter(lua_State *L) {
    *get_state(L) = (struct state){lua_toboolean(L, 2), lua_toboolean(L, 3), 0};
    lua_settop(L, 1);
    lua_setiuservalue(L, UP(state), 1);
    return 0;
}

/* Sets a field, whose name is at `name`, to the value at `value`, or to false if that is 0. */
static void set_field(lua_State *L, int table, int name, int value) {
    lua_pushvalue(L, name);
    if (value)
        lua_pushvalue(L, value);
    else
        lua_pushboolean(L, 0);
    lua_rawset(L, table);
}

/* ---- values */

/* Pushes the value in the string at `index`, and the seconds until it expires, if it does. Pushes
 * nothing if it has expired. Returns the number of values. */
static int push_value(lua_State *L, int op, int index) {
    size_t len;
    const char *bytes = lua_tolstring(L, index, &len);
    if (len < EXPIRY_END || (unsigned char)bytes[0] != EXPIRES) {
        ln_msgpack_push_stored(L, bytes, len);
        return 1;
    }
    uint64_t bits = 0;
    double expiry;
    for (int i = 1; i < EXPIRY_END; i++)
        bits = bits << 8 | (unsigned char)bytes[i];
    memcpy(&expiry, &bits, sizeof expiry);
    lua_pushboolean(L, 1);
    lua_setfield(L, op, "has_seen_time");
    lua_getfield(L, op, "now");
    lua_Number now = luaL_checknumber(L, -1);
    if (!(expiry > now))
        return 0;
    ln_msgpack_push_stored(L, bytes + EXPIRY_END, len - EXPIRY_END);
    lua_pushnumber(L, expiry - now);
    return 2;
}

static int handler_value_of(lua_State *L) {
    luaL_checktype(L, 1, LUA_TSTRING);
    lua_settop(L, 1);
    lua_getiuservalue(L, UP(state), 1);
    return push_value(L, 2, 1);
}

/* ---- ctx.store */

enum { SELF = 1, KEY, VALUE, SECONDS, OP, ROW }; /* the stack of its methods */

/* Checks the store and the key, and leaves the stack up to ROW. */
static void push_row(lua_State *L, struct state *s, const char *what, size_t steps) {
    lua_settop(L, SECONDS);
    if ((s->steps += steps) >= STEP_BATCH) {
        s->steps = 0;
        ln_meter_spend(L, STEP_BATCH);
    }
    lua_getiuservalue(L, UP(state), 1);
    bool is_current = GET_FIELD(L, OP, store) == LUA_TTABLE && lua_rawequal(L, SELF, -1);
    lua_settop(L, OP);
    if (!is_current || lua_type(L, KEY) != LUA_TSTRING || GET_FIELD(L, OP, prefix) != LUA_TSTRING) {
        lua_settop(L, OP);
        lua_pushvalue(L, UP(prefix_of));
        lua_pushvalue(L, SELF);
        lua_pushvalue(L, KEY);
        lua_pushstring(L, what);
        lua_call(L, 3, 1);
    }
    lua_pushvalue(L, KEY);
    lua_concat(L, 2);
}

/* Pushes a method of op.rows, and its first two arguments. */
static void push_rows_method(lua_State *L, int name) {
    GET_FIELD(L, OP, rows);
    lua_pushvalue(L, name);
    lua_gettable(L, -2);
    lua_insert(L, -2);
    lua_pushvalue(L, ROW);
}

static int store_get(lua_State *L) {
    enum { BYTES = ROW + 1, ERROR };
    struct state *s = get_state(L);
    push_row(L, s, "store:get", GET_STEPS);
    push_rows_method(L, UP(get));
    lua_call(L, 2, 2);
    if (s->is_migrating && lua_toboolean(L, BYTES)) {
        lua_pushvalue(L, UP(migrate));
        lua_pushvalue(L, ROW);
        lua_pushvalue(L, BYTES);
        lua_call(L, 2, 1);
        lua_replace(L, BYTES);
    }
    if (lua_toboolean(L, BYTES)) {
        int count = push_value(L, OP, BYTES);
        if (count != 1)
            count == 0 ? lua_pushnil(L) : lua_pop(L, 1);
        return 1;
    }
    if (lua_toboolean(L, ERROR)) {
        lua_pushvalue(L, UP(fail));
        lua_pushvalue(L, ERROR);
        lua_call(L, 1, 0);
    }
    return 0;
}

/* Pushes what the row is to contain. */
static void push_bytes(lua_State *L, const struct state *s) {
    lua_pushvalue(L, UP(encode));
    lua_pushvalue(L, VALUE);
    if (lua_type(L, VALUE) == LUA_TNUMBER) {
        lua_call(L, 1, 1);
    } else if (lua_pcall(L, 1, 1, 0) != LUA_OK) {
        lua_pushvalue(L, UP(refuse_value));
        lua_insert(L, -2);
        lua_pushvalue(L, VALUE);
        lua_call(L, 2, 1);
    }
    if (s->is_migrating || !lua_isnil(L, SECONDS) ||
        lua_rawlen(L, ROW) + lua_rawlen(L, -1) >= MAX_ROW) {
        lua_pushvalue(L, UP(prepare));
        lua_insert(L, -2);
        lua_pushvalue(L, ROW);
        lua_pushvalue(L, SECONDS);
        lua_call(L, 3, 1);
    }
}

static int write_row(lua_State *L, const char *what) {
    struct state *s = get_state(L);
    push_row(L, s, what, PUT_STEPS);
    GET_FIELD(L, OP, is_writable);
    if (!lua_toboolean(L, -1) || s->has_tables) {
        lua_pushvalue(L, UP(check_write));
        lua_pushvalue(L, KEY);
        lua_pushstring(L, what);
        lua_call(L, 2, 0);
    }
    bool deletes = lua_isnil(L, VALUE);
    if (deletes && lua_rawlen(L, KEY) >= MAX_ROW) /* such a row cannot exist */
        return 0;
    push_rows_method(L, UP(put));
    deletes ? lua_pushnil(L) : push_bytes(L, s);
    lua_call(L, 3, 0);
    return 0;
}

static int store_put(lua_State *L) {
    return write_row(L, "store:put");
}

static int store_delete(lua_State *L) {
    lua_settop(L, KEY);
    return write_row(L, "store:delete");
}

/* ---- calls */

static int handler_begin(lua_State *L) {
    lua_getiuservalue(L, UP(state), 1);
    int op = lua_gettop(L), store = op + 1, ctx = op + 2;
    lua_createtable(L, 0, 0);
    lua_pushvalue(L, UP(store_metatable));
    lua_setmetatable(L, store);
    lua_createtable(L, 0, 1);
    lua_pushvalue(L, UP(context_metatable));
    lua_setmetatable(L, ctx);
    set_field(L, ctx, UP(store), store);
    set_field(L, op, UP(store), store);
    set_field(L, op, UP(ctx), ctx);
    return 1;
}

static bool is_small(lua_State *L, int index) {
    int type = lua_type(L, index);
    return type == LUA_TNUMBER || type == LUA_TNIL || type == LUA_TBOOLEAN ||
           (type == LUA_TSTRING && lua_rawlen(L, index) <= SMALL_RESULT);
}

/* executor:run(handler, args, is_quiet) */
static int handler_run(lua_State *L) {
    enum {
        EXECUTOR = 1,
        HANDLER,
        ARGS,
        IS_QUIET,
        OPERATION,
        STORE,
        CTX,
        RUNNER,
        OK,
        RESULT,
        MESSAGE
    };
    lua_settop(L, IS_QUIET);
    luaL_checktype(L, ARGS, LUA_TTABLE);
    lua_Integer count = lua_getfield(L, ARGS, "n") == LUA_TNIL ? (lua_Integer)lua_rawlen(L, ARGS)
                                                               : lua_tointeger(L, -1);
    lua_settop(L, IS_QUIET);
    if (count > LUAI_MAXSTACK || !lua_checkstack(L, (int)count + LUA_MINSTACK))
        return luaL_error(L, "too many results to unpack");
    get_state(L)->steps = 0;
    set_field(L, EXECUTOR, UP(args), ARGS);
    handler_begin(L);
    GET_FIELD(L, EXECUTOR, runner);
    GET_FIELD(L, RUNNER, call);
    lua_pushvalue(L, RUNNER);
    lua_pushvalue(L, HANDLER);
    lua_pushvalue(L, CTX);
    for (lua_Integer i = 1; i <= count; i++)
        lua_rawgeti(L, ARGS, i);
    lua_call(L, (int)count + 3, 4);
    set_field(L, OPERATION, UP(ctx), 0);
    set_field(L, OPERATION, UP(store), 0);
    set_field(L, EXECUTOR, UP(args), 0);
    if (GET_FIELD(L, OPERATION, failure) != LUA_TSTRING && lua_toboolean(L, OK) &&
        lua_isnil(L, MESSAGE) && is_small(L, RESULT)) {
        lua_settop(L, RESULT);
        return 1;
    }
    lua_pop(L, 1);
    lua_getfield(L, EXECUTOR, "conclude");
    lua_pushvalue(L, EXECUTOR);
    lua_pushvalue(L, HANDLER);
    lua_pushvalue(L, IS_QUIET);
    lua_rotate(L, OK, 4);
    lua_call(L, 7, 3);
    return 3;
}

static int handler_bind(lua_State *L) {
    static const char *const hooks[] = {HOOKS(AS_TEXT)}, *const fields[] = {FIELDS(AS_TEXT)};
    static const luaL_Reg functions[] = {{"enter", handler_enter},
                                         {"begin", handler_begin},
                                         {"run", handler_run},
                                         {"get", store_get},
                                         {"put", store_put},
                                         {"delete", store_delete},
                                         {"value_of", handler_value_of},
                                         {NULL, NULL}};
    luaL_checktype(L, 1, LUA_TTABLE);
    luaL_checkstack(L, UP_END + 1, NULL);
    luaL_newlibtable(L, functions);
    *(struct state *)lua_newuserdatauv(L, sizeof(struct state), 1) = (struct state){0};
    lua_newtable(L);
    lua_setiuservalue(L, -2, 1);
    for (size_t i = 0; i < sizeof hooks / sizeof *hooks; i++)
        luaL_argcheck(L, lua_getfield(L, 1, hooks[i]) != LUA_TNIL, 1, hooks[i]);
    for (size_t i = 0; i < sizeof fields / sizeof *fields; i++)
        lua_pushstring(L, fields[i]);
    luaL_setfuncs(L, functions, UP_END - 1);
    return 1;
}

int luaopen_lunode_service_handler(lua_State *L) {
    lua_pushcfunction(L, handler_bind);
    return 1;
}
