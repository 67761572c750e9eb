/* The Lua module `database`: database.h for template_luv.lua. */
#include "database.h"

#include <lauxlib.h>

static int l_open(lua_State *L) {
    database_open(luaL_checkstring(L, 1));
    return 0;
}

static int l_get(lua_State *L) {
    size_t key_len, len;
    const char *key = luaL_checklstring(L, 1, &key_len);
    char *value = database_get(key, key_len, &len);
    if (value)
        lua_pushlstring(L, value, len);
    else
        lua_pushnil(L);
    free(value);
    return 1;
}

static int l_set(lua_State *L) {
    size_t key_len, len;
    const char *key = luaL_checklstring(L, 1, &key_len);
    const char *value = luaL_optlstring(L, 2, NULL, &len);
    database_set(key, key_len, value, len);
    return 0;
}

static int l_commit(lua_State *L) {
    (void)L;
    database_commit();
    return 0;
}

__attribute__((visibility("default"))) int luaopen_database(lua_State *L);

int luaopen_database(lua_State *L) {
    static const luaL_Reg functions[] = {
        {"open", l_open}, {"get", l_get}, {"set", l_set}, {"commit", l_commit}, {NULL, NULL}};
    luaL_newlib(L, functions);
    return 1;
}
