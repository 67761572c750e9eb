/* Libraries of functions: what `#!lua name=…` begins, with redis.register_function in it.
 *
 * The functions of a library find the globals of scripts. While the library itself runs, there is
 * nothing but redis.register_function and redis.log, as in Redis. Both see an empty table, whose
 * metatable is led from one to the other. */
#include "state.h"

#include <ctype.h>
#include <string.h>

static const char *const flags[] = {
    "no-writes", "allow-oom", "allow-stale", "no-cluster", "allow-cross-slot-keys", NULL};

/* What redis.register_function is given: places on the stack, or 0. */
struct given {
    int name, callback, description;
    unsigned flags; /* a bit each */
};

static int refuse(lua_State *L, const char *text) {
    ln_script_push_error(L, text, strlen(text));
    return lua_error(L);
}

/* ---- arguments */

/* The list of flags on top of the stack. */
static unsigned read_flags(lua_State *L) {
    unsigned set = 0;
    for (int i = 1;; i++, lua_pop(L, 1)) {
        lua_rawgeti(L, -1, i);
        if (lua_isnil(L, -1))
            break;
        const char *flag = lua_tostring(L, -1);
        int at = 0;
        while (flag && flags[at] && strcasecmp(flags[at], flag) != 0)
            at++;
        if (!flag || !flags[at])
            refuse(L, "unknown flag given");
        set |= 1U << at;
    }
    lua_pop(L, 1);
    return set;
}

/* A named argument: its key, and its value on top of the stack, which goes to its place there. */
static void read_named(lua_State *L, const char *key, struct given *given) {
    if (strcasecmp(key, "function_name") == 0) {
        if (!lua_isstring(L, -1))
            refuse(L, "function_name argument given to redis.register_function must be a string");
        lua_replace(L, given->name = 2);
    } else if (strcasecmp(key, "description") == 0) {
        if (!lua_isstring(L, -1))
            refuse(L, "description argument given to redis.register_function must be a string");
        lua_replace(L, given->description = 3);
    } else if (strcasecmp(key, "callback") == 0) {
        if (!lua_isfunction(L, -1))
            refuse(L, "callback argument given to redis.register_function must be a function");
        lua_replace(L, given->callback = 4);
    } else if (strcasecmp(key, "flags") == 0) {
        if (!lua_istable(L, -1))
            refuse(L, "flags argument to redis.register_function must be a table representing "
                      "function flags");
        given->flags = read_flags(L);
        lua_pop(L, 1);
    } else {
        refuse(L, "unknown argument given to redis.register_function");
    }
}

static void read_table(lua_State *L, struct given *given) {
    if (!lua_istable(L, 1))
        refuse(L,
               "calling redis.register_function with a single argument is only applicable to Lua "
               "table (representing named arguments).");
    lua_settop(L, 4);
    for (lua_pushnil(L); lua_next(L, 1);) {
        if (!lua_isstring(L, -2))
            refuse(L, "named argument key given to redis.register_function is not a string");
        lua_pushvalue(L, -2); /* as lua_tostring changes numbers, which lua_next would not find */
        lua_insert(L, -2);
        read_named(L, lua_tostring(L, -2), given);
        lua_pop(L, 1);
    }
    if (!given->name)
        refuse(L, "redis.register_function must get a function name argument");
    if (!given->callback)
        refuse(L, "redis.register_function must get a callback argument");
}

static void read_arguments(lua_State *L, struct given *given) {
    int count = lua_gettop(L);
    if (count < 1 || count > 2)
        refuse(L, "wrong number of arguments to redis.register_function");
    if (count == 1) {
        read_table(L, given);
        return;
    }
    if (!lua_isstring(L, 1))
        refuse(L, "first argument to redis.register_function must be a string");
    if (!lua_isfunction(L, 2))
        refuse(L, "second argument to redis.register_function must be a function");
    given->name = 1;
    given->callback = 2;
}

static bool is_name(const char *name, size_t len) {
    for (size_t i = 0; i < len; i++)
        if (!isalnum((unsigned char)name[i]) && name[i] != '_')
            return false;
    return len > 0;
}

/* ---- redis.register_function */

/* name, description, flags: pushes a list of them, as it is told to who loads the library. */
static void push_described(lua_State *L, const struct given *given) {
    lua_createtable(L, 3, 0);
    lua_pushvalue(L, given->name);
    lua_rawseti(L, -2, 1);
    if (given->description)
        lua_pushvalue(L, given->description);
    else
        lua_pushboolean(L, 0);
    lua_rawseti(L, -2, 2);
    lua_newtable(L);
    for (int i = 0, count = 0; flags[i]; i++) {
        if (!(given->flags >> i & 1))
            continue;
        lua_pushstring(L, flags[i]);
        lua_rawseti(L, -2, ++count);
    }
    lua_rawseti(L, -2, 3);
}

static int register_function(lua_State *L) {
    const struct ln_script *s = ln_script_of(L);
    struct given given = {0, 0, 0, 0};
    size_t len;
    if (!s->registers)
        return refuse(L, "redis.register_function can only be called on FUNCTION LOAD command");
    read_arguments(L, &given);
    const char *name = lua_tolstring(L, given.name, &len);
    if (!is_name(name, len))
        return refuse(
            L, "Library names can only contain letters, numbers, or underscores(_) and must be at "
               "least one character long");
    lua_rawgeti(L, LUA_REGISTRYINDEX, LN_SCRIPT_FUNCTIONS);
    lua_pushvalue(L, given.name);
    lua_rawget(L, -2);
    if (!lua_isnil(L, -1))
        return refuse(L, "Function already exists in the library");
    lua_pop(L, 1);
    lua_pushvalue(L, given.name);
    lua_pushvalue(L, given.callback);
    lua_rawset(L, -3);
    if (s->run->function[0] == '\0') {
        push_described(L, &given);
        lua_rawseti(L, -2, (int)lua_objlen(L, -2) + 1);
    }
    return 0;
}

/* ---- running a library */

static void lead_globals(lua_State *L, int place) {
    lua_rawgeti(L, LUA_REGISTRYINDEX, LN_SCRIPT_LIBRARY);
    (void)lua_getmetatable(L, -1);
    lua_pushliteral(L, "__index");
    lua_rawgeti(L, LUA_REGISTRYINDEX, place);
    lua_rawset(L, -3);
    lua_pop(L, 2);
}

void ln_script_evaluate_library(lua_State *L) {
    struct ln_script *s = ln_script_of(L);
    lua_newtable(L);
    lua_pushvalue(L, -1);
    lua_rawseti(L, LUA_REGISTRYINDEX, LN_SCRIPT_FUNCTIONS);
    lead_globals(L, LN_SCRIPT_REGISTER);
    s->registers = true;
    lua_rawgeti(L, LUA_REGISTRYINDEX, s->run->script);
    lua_call(L, 0, 0);
    s->registers = false;
}

void ln_script_run_library(lua_State *L) {
    const struct ln_script *s = ln_script_of(L);
    const struct ln_script_run *run = s->run;
    if (s->is_7_4 && run->function[0] != '\0')
        ln_script_push_functions(L);
    else
        ln_script_evaluate_library(L); /* old entries charge its steps at each call */
    lead_globals(L, LN_SCRIPT_GLOBALS);
    if (run->function[0] == '\0')
        return;
    lua_pushstring(L, run->function);
    lua_rawget(L, -2);
    ln_script_push_words(L, run->first, run->keys);
    ln_script_push_words(L, run->first + run->keys, run->count - run->keys);
    lua_call(L, 2, 1);
}

void ln_script_open_register(lua_State *L) {
    lua_pushcfunction(L, register_function);
    lua_setfield(L, -2, "register_function");
}
