/* The Lua module `database`: database.h for the peers that are written in Lua. */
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

static int l_close(lua_State *L) {
    (void)L;
    leveldb_close(database.db);
    return 0;
}

static int next_row(lua_State *L) {
    leveldb_iterator_t *rows = lua_touserdata(L, lua_upvalueindex(1));
    if (!leveldb_iter_valid(rows)) {
        leveldb_iter_destroy(rows);
        return 0;
    }
    size_t len;
    const char *bytes = leveldb_iter_key(rows, &len);
    lua_pushlstring(L, bytes, len);
    bytes = leveldb_iter_value(rows, &len);
    lua_pushlstring(L, bytes, len);
    leveldb_iter_next(rows);
    return 2;
}

/* Returns an iterator over all rows, which the caller must run to its end. */
static int l_scan(lua_State *L) {
    leveldb_iterator_t *rows = leveldb_create_iterator(database.db, database.read);
    leveldb_iter_seek_to_first(rows);
    lua_pushlightuserdata(L, rows);
    lua_pushcclosure(L, next_row, 1);
    return 1;
}

__attribute__((visibility("default"))) int luaopen_database(lua_State *L);

int luaopen_database(lua_State *L) {
    static const luaL_Reg functions[] = {{"open", l_open},     {"get", l_get},     {"set", l_set},
                                         {"commit", l_commit}, {"close", l_close}, {"scan", l_scan},
                                         {NULL, NULL}};
    luaL_newlib(L, functions);
    return 1;
}
