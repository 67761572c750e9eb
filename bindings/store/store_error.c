#include "store_error.h"

#include <lauxlib.h>

#define ERROR_TYPE "lunode.store_error"

/* The user value of an error is the table of its fields. */
static int error_index(lua_State *L) {
    (void)luaL_checkudata(L, 1, ERROR_TYPE);
    lua_getiuservalue(L, 1, 1);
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

void ln_store_error_open(lua_State *L) {
    static const luaL_Reg metamethods[] = {{"__concat", error_concat},
                                           {"__index", error_index},
                                           {"__tostring", error_tostring},
                                           {NULL, NULL}};
    luaL_newmetatable(L, ERROR_TYPE);
    luaL_setfuncs(L, metamethods, 0);
    lua_pop(L, 1);
}

int ln_store_raise(lua_State *L, const char *code, const char *message) {
    (void)lua_newuserdatauv(L, 0, 1);
    luaL_setmetatable(L, ERROR_TYPE);
    lua_createtable(L, 0, 2);
    lua_pushstring(L, code);
    lua_setfield(L, -2, "code");
    lua_pushstring(L, message);
    lua_setfield(L, -2, "message");
    lua_setiuservalue(L, -2, 1);
    return lua_error(L);
}
