#include "store_error.h"

#include "store_uncommitted.h"

#include <lauxlib.h>

#define ERROR_TYPE "lunode.store_error"

/* The user values of an error: the table of its fields and, of a refusal, the store's handle and
 * the position of the write. */
enum { FIELDS = 1, REFUSER, POSITION, ERROR_VALUES = POSITION };

static int error_index(lua_State *L) {
    (void)luaL_checkudata(L, 1, ERROR_TYPE);
    lua_getiuservalue(L, 1, FIELDS);
    lua_pushvalue(L, 2);
    lua_rawget(L, -2);
    return 1;
}

static int error_tostring(lua_State *L) {
    lua_getfield(L, 1, "message");
    return 1;
}

static int error_concat(lua_State *L) {
    (void)luaL_tolstring(L, 1, NULL);
    (void)luaL_tolstring(L, 2, NULL);
    lua_concat(L, 2);
    return 1;
}

static int error_uncaught(lua_State *L) {
    (void)luaL_checkudata(L, 1, ERROR_TYPE);
    lua_pushvalue(L, lua_upvalueindex(1));
    if (lua_getiuservalue(L, 1, REFUSER) == LUA_TNIL)
        return 0;
    lua_getiuservalue(L, 1, POSITION);
    lua_getfield(L, 1, "message");
    lua_concat(L, 2);
    lua_call(L, 2, 0);
    return 0;
}

void ln_store_error_open(lua_State *L, lua_CFunction on_uncaught) {
    static const luaL_Reg metamethods[] = {{"__concat", error_concat},
                                           {"__index", error_index},
                                           {"__tostring", error_tostring},
                                           {NULL, NULL}};
    luaL_newmetatable(L, ERROR_TYPE);
    luaL_setfuncs(L, metamethods, 0);
    lua_pushcfunction(L, on_uncaught);
    lua_pushcclosure(L, error_uncaught, 1);
    lua_setfield(L, -2, "__uncaught");
    lua_pop(L, 1);
}

static void push_error(lua_State *L, const char *code, const char *message) {
    (void)lua_newuserdatauv(L, 0, ERROR_VALUES);
    luaL_setmetatable(L, ERROR_TYPE);
    lua_createtable(L, 0, 2);
    lua_pushstring(L, code);
    lua_setfield(L, -2, "code");
    lua_pushstring(L, message);
    lua_setfield(L, -2, "message");
    lua_setiuservalue(L, -2, FIELDS);
}

int ln_store_raise(lua_State *L, const char *code, const char *message) {
    push_error(L, code, message);
    return lua_error(L);
}

int ln_store_raise_refusal(lua_State *L, const char *code, const char *message) {
    push_error(L, code, message);
    lua_pushvalue(L, 1);
    lua_setiuservalue(L, -2, REFUSER);
    ln_push_script_position(L);
    lua_setiuservalue(L, -2, POSITION);
    return lua_error(L);
}
