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

static int key_of(lua_State *L) {
    enum { PREFIX = 1, TAG, FIELDS, RECORD, SUFFIX, VALUE };
    luaL_Buffer key;
    bool has_names = lua_istable(L, FIELDS);
    lua_Integer count = has_names ? luaL_len(L, FIELDS) : luaL_checkinteger(L, FIELDS);
    const char *prefix = luaL_checkstring(L, PREFIX), *tag = luaL_checkstring(L, TAG);
    const char *suffix = luaL_checkstring(L, SUFFIX);
    lua_settop(L, VALUE);
    if (!lua_istable(L, RECORD))
        return 0;
    luaL_buffinit(L, &key);
    luaL_addlstring(&key, prefix, lua_rawlen(L, PREFIX));
    luaL_addlstring(&key, tag, lua_rawlen(L, TAG));
    for (lua_Integer i = 1; i <= count; i++) {
        has_names ? (void)lua_rawgeti(L, FIELDS, i) : lua_pushinteger(L, i);
        lua_rawget(L, RECORD);
        lua_replace(L, VALUE); /* the buffer needs the top of the stack */
        if (!add_value(L, &key, VALUE))
            return 0;
    }
    luaL_addlstring(&key, suffix, lua_rawlen(L, SUFFIX));
    luaL_pushresult(&key);
    return 1;
}

int luaopen_lunode_index_key(lua_State *L) {
    static const luaL_Reg functions[] = {{"of", key_of}, {NULL, NULL}};
    luaL_newlib(L, functions);
    return 1;
}
