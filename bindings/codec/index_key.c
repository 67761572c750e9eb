/* lunode.index_key: the keys of a table's indexes, which sort as their values do. The format is in
 * service/state/indexes.lua. Types in lunode.meta.lua. */
#include "common.h"

#include <endian.h>
#include <string.h>

static void add_number(luaL_Buffer *key, lua_Number number, uint64_t rest) {
    uint64_t bits;
    number += 0.0; /* turns -0.0 into 0.0 */
    memcpy(&bits, &number, sizeof bits);
    bits = htobe64(number < 0 ? ~bits : bits);
    uint16_t tail = htobe16((uint16_t)(0x8000 + rest));
    luaL_addchar(key, number < 0 ? 3 : 4);
    luaL_addlstring(key, (const char *)&bits, sizeof bits);
    luaL_addlstring(key, (const char *)&tail, sizeof tail);
}

/* Returns false if the value has no order. */
static bool add_value(lua_State *L, luaL_Buffer *key, int index) {
    int type = lua_type(L, index);
    if (type == LUA_TSTRING) {
        size_t len;
        const char *text = lua_tolstring(L, index, &len), *end = text + len;
        luaL_addchar(key, 5);
        for (; text <= end; text += len) { /* each piece includes its zero; Lua adds the last one */
            len = strlen(text) + 1;
            luaL_addlstring(key, text, len);
            luaL_addlstring(key, "\xFF", text + len <= end);
        }
    } else if (lua_isinteger(L, index)) {
        lua_Integer value = lua_tointeger(L, index), nearest = LUA_MININTEGER; /* 2^63 wraps */
        (void)lua_numbertointeger((lua_Number)value, &nearest);
        add_number(key, (lua_Number)value, (uint64_t)value - (uint64_t)nearest);
    } else if (type == LUA_TNUMBER && lua_rawequal(L, index, index)) {
        add_number(key, lua_tonumber(L, index), 0);
    } else if (type == LUA_TBOOLEAN) {
        luaL_addchar(key, lua_toboolean(L, index) ? 2 : 1);
    } else {
        return false;
    }
    return true;
}

enum { INDEX = 1, PREFIX }; /* the first arguments of both functions */

static void begin_key(lua_State *L, luaL_Buffer *key) {
    size_t len;
    const char *prefix = luaL_checklstring(L, PREFIX, &len);
    luaL_buffinit(L, key);
    luaL_addlstring(key, prefix, len);
    luaL_argexpected(L, lua_getfield(L, INDEX, "tag") == LUA_TSTRING, INDEX, "index");
    luaL_addvalue(key);
}

static int key_entry(lua_State *L) {
    enum { RECORD = PREFIX + 1, ID, PARTS, VALUE };
    luaL_Buffer key;
    size_t id_len;
    const char *id = luaL_checklstring(L, ID, &id_len);
    lua_settop(L, ID);
    if (!lua_istable(L, RECORD))
        return 0;
    luaL_argexpected(L, lua_getfield(L, INDEX, "parts") == LUA_TTABLE, INDEX, "index");
    lua_getfield(L, INDEX, "is_unique");
    bool is_unique = lua_toboolean(L, VALUE);
    begin_key(L, &key);
    for (lua_Integer i = 1, count = (lua_Integer)lua_rawlen(L, PARTS); i <= count; i++) {
        lua_rawgeti(L, PARTS, i);
        lua_rawget(L, RECORD);
        lua_replace(L, VALUE); /* the buffer needs the top of the stack */
        if (!add_value(L, &key, VALUE))
            return 0;
    }
    luaL_addlstring(&key, id, is_unique ? 0 : id_len);
    bool may_collide = is_unique || memmem(luaL_buffaddr(&key), luaL_bufflen(&key), "\0\xFF", 2);
    luaL_pushresult(&key);
    lua_pushboolean(L, may_collide);
    return 2;
}

static int key_prefix(lua_State *L) {
    luaL_Buffer key;
    luaL_checkany(L, PREFIX);
    int count = lua_gettop(L) - PREFIX, at = 0;
    luaL_argexpected(L, lua_getfield(L, INDEX, "types") == LUA_TSTRING, INDEX, "index");
    const char *types = lua_tostring(L, -1);
    bool is_valid = true;
    begin_key(L, &key);
    for (; is_valid && at < count; at++) { /* a surplus value meets the final zero of `types` */
        int value = PREFIX + 1 + at;
        is_valid = types[at] == *luaL_typename(L, value) && add_value(L, &key, value);
    }
    is_valid ? luaL_pushresult(&key) : lua_pushnil(L);
    lua_pushinteger(L, at);
    return 2;
}

int luaopen_lunode_index_key(lua_State *L) {
    static const luaL_Reg functions[] = {
        {"entry", key_entry}, {"prefix", key_prefix}, {NULL, NULL}};
    luaL_newlib(L, functions);
    return 1;
}
