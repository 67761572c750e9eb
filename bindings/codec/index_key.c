/* lunode.index_key: the keys of a table's indexes, which sort as their values do. The format is in
 * service/state/indexes.lua. Types in lunode.meta.lua. */
#include "index_key.h"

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

static void add_string(lua_State *L, luaL_Buffer *key, int index) {
    size_t len;
    const char *text = lua_tolstring(L, index, &len);
    luaL_addlstring(key, text, len);
}

static void add_head(lua_State *L, const struct ln_index_key *index, luaL_Buffer *key) {
    add_string(L, key, index->prefix);
    add_string(L, key, index->tag);
}

/* Whether an FF follows a zero. memmem takes five times as long for so few bytes. */
static bool has_escape(const char *key, size_t len) {
    for (const char *at = key; (at = memchr(at, 0xFF, (size_t)(key + len - at))); at++) {
        if (at > key && at[-1] == 0)
            return true;
    }
    return false;
}

bool ln_index_key_add_entry(lua_State *L, const struct ln_index_key *index, luaL_Buffer *key,
                            int record, bool *may_collide) {
    if (!lua_istable(L, record))
        return false;
    size_t start = luaL_bufflen(key);
    add_head(L, index, key);
    lua_Integer count = (lua_Integer)lua_rawlen(L, index->parts);
    for (lua_Integer i = 1; i <= count; i++) {
        lua_rawgeti(L, index->parts, i);
        lua_rawget(L, record);
        lua_replace(L, index->spare); /* the buffer needs the top of the stack */
        if (!add_value(L, key, index->spare)) {
            luaL_buffsub(key, luaL_bufflen(key) - start);
            return false;
        }
    }
    if (!index->is_unique)
        add_string(L, key, index->id);
    *may_collide =
        index->is_unique || has_escape(luaL_buffaddr(key) + start, luaL_bufflen(key) - start);
    return true;
}

int ln_index_key_begin_prefix(lua_State *L, const struct ln_index_key *index, luaL_Buffer *key,
                              const char *types, int first, int count) {
    luaL_buffinit(L, key);
    add_head(L, index, key);
    for (int at = 0; at < count; at++) { /* a surplus value meets the final zero of `types` */
        if (types[at] != *luaL_typename(L, first + at) || !add_value(L, key, first + at))
            return at + 1;
    }
    return 0;
}

/* ---- the module */

enum { INDEX = 1, PREFIX }; /* the first arguments of both functions */

static int push_field(lua_State *L, const char *name, int type) {
    luaL_argexpected(L, lua_getfield(L, INDEX, name) == type, INDEX, "index");
    return lua_gettop(L);
}

static int key_entry(lua_State *L) {
    enum { RECORD = PREFIX + 1, ID };
    struct ln_index_key index = {.prefix = PREFIX, .id = ID};
    bool may_collide = false;
    luaL_checkstring(L, ID);
    luaL_checkstring(L, PREFIX);
    index.parts = push_field(L, "parts", LUA_TTABLE);
    index.tag = push_field(L, "tag", LUA_TSTRING);
    lua_getfield(L, INDEX, "is_unique");
    index.is_unique = lua_toboolean(L, -1);
    index.spare = lua_gettop(L);
    luaL_Buffer key;
    luaL_buffinit(L, &key);
    if (!ln_index_key_add_entry(L, &index, &key, RECORD, &may_collide))
        return 0;
    luaL_pushresult(&key);
    lua_pushboolean(L, may_collide);
    return 2;
}

static int key_prefix(lua_State *L) {
    luaL_Buffer key;
    luaL_checkstring(L, PREFIX);
    int count = lua_gettop(L) - PREFIX;
    const char *types = lua_tostring(L, push_field(L, "types", LUA_TSTRING));
    struct ln_index_key index = {.prefix = PREFIX, .tag = push_field(L, "tag", LUA_TSTRING)};
    int invalid = ln_index_key_begin_prefix(L, &index, &key, types, PREFIX + 1, count);
    invalid ? lua_pushnil(L) : luaL_pushresult(&key);
    lua_pushinteger(L, invalid ? invalid : count);
    return 2;
}

int luaopen_lunode_index_key(lua_State *L) {
    static const luaL_Reg functions[] = {
        {"entry", key_entry}, {"prefix", key_prefix}, {NULL, NULL}};
    luaL_newlib(L, functions);
    return 1;
}
