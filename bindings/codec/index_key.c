/* lunode.index_key: the keys of a table's indexes, which sort as their values do. The format is in
 * service/tables/indexes.lua. Types in lunode.meta.lua. */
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

static void add_bytes(lua_State *L, luaL_Buffer *key, int index) {
    size_t len;
    const char *bytes = luaL_checklstring(L, index, &len);
    luaL_addlstring(key, bytes, len);
}

static int key_of(lua_State *L) {
    enum { PREFIX = 1, TAG, FIELDS, RECORD, SUFFIX, VALUE };
    luaL_Buffer key;
    luaL_checktype(L, FIELDS, LUA_TTABLE);
    lua_settop(L, VALUE);
    if (!lua_istable(L, RECORD))
        return 0;
    luaL_buffinit(L, &key);
    add_bytes(L, &key, PREFIX);
    add_bytes(L, &key, TAG);
    for (lua_Integer i = 1, count = (lua_Integer)lua_rawlen(L, FIELDS); i <= count; i++) {
        lua_rawgeti(L, FIELDS, i);
        lua_rawget(L, RECORD);
        lua_replace(L, VALUE); /* the buffer needs the top of the stack */
        if (!add_value(L, &key, VALUE))
            return 0;
    }
    add_bytes(L, &key, SUFFIX);
    luaL_pushresult(&key);
    return 1;
}

static int key_with(lua_State *L) {
    luaL_Buffer key;
    lua_settop(L, 3);
    luaL_buffinit(L, &key);
    add_bytes(L, &key, 1);
    add_bytes(L, &key, 2);
    bool has_order = add_value(L, &key, 3);
    luaL_pushresult(&key);
    return has_order;
}

int luaopen_lunode_index_key(lua_State *L) {
    static const luaL_Reg functions[] = {{"of", key_of}, {"with", key_with}, {NULL, NULL}};
    luaL_newlib(L, functions);
    return 1;
}
