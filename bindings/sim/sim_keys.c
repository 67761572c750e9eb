/* lunode.sim.keys: the keys of a table in an order that depends on no address and no hash seed.
 * Internal: scripts/lunode/sim/order.lua has its types, and builds `pairs` and `next` on it. */
#include "common.h"

#include <stdlib.h>
#include <string.h>

enum { FEW = 32 }; /* keys that are sorted on the C stack */

struct key {
    enum { NUMBER, STRING, BOOLEAN } kind;
    bool is_integer;
    long double number; /* holds every integer exactly; of a boolean, 0 or 1 */
    const char *text;   /* the table keeps it */
    size_t len;
};

static int compare(const void *left, const void *right) {
    const struct key *a = left, *b = right;
    if (a->kind != b->kind)
        return a->kind < b->kind ? -1 : 1;
    if (a->kind != STRING)
        return (a->number > b->number) - (a->number < b->number);
    int order = memcmp(a->text, b->text, a->len < b->len ? a->len : b->len);
    return order != 0 ? order : (a->len > b->len) - (a->len < b->len);
}

/* Reads the key on top of the stack. False: it is an object. */
static bool read_key(lua_State *L, struct key *key) {
    int type = lua_type(L, -1);
    if (type == LUA_TSTRING) {
        key->kind = STRING;
        key->text = lua_tolstring(L, -1, &key->len);
    } else if (type == LUA_TNUMBER) {
        key->kind = NUMBER;
        key->is_integer = lua_isinteger(L, -1);
        key->number = key->is_integer ? (long double)lua_tointeger(L, -1) : lua_tonumber(L, -1);
    } else if (type == LUA_TBOOLEAN) {
        key->kind = BOOLEAN;
        key->number = lua_toboolean(L, -1);
    }
    return type == LUA_TSTRING || type == LUA_TNUMBER || type == LUA_TBOOLEAN;
}

static void push_key(lua_State *L, const struct key *key) {
    if (key->kind == STRING)
        lua_pushlstring(L, key->text, key->len);
    else if (key->kind == BOOLEAN)
        lua_pushboolean(L, key->number != 0);
    else if (key->is_integer)
        lua_pushinteger(L, (lua_Integer)key->number);
    else
        lua_pushnumber(L, (lua_Number)key->number);
}

/* Stores at most `room` keys that are not objects. Returns how many there are. */
static size_t read_keys(lua_State *L, struct key *keys, size_t room, bool *has_objects) {
    struct key unused;
    size_t count = 0;
    for (lua_pushnil(L); lua_next(L, 1) != 0;) {
        lua_pop(L, 1);
        if (read_key(L, count < room ? &keys[count] : &unused))
            count++;
        else
            *has_objects = true;
    }
    return count;
}

/* list(t, bits, objects): numbers, strings, booleans, then `objects`, the other keys in their
 * order; nothing if those are needed and not given. With `bits`, that order begins elsewhere and
 * may be reversed, but the keys 1 to n of a list stay in front, as they do in Lua. */
static int keys_list(lua_State *L) {
    enum { TABLE = 1, BITS, OBJECTS };
    struct key few[FEW], *keys = few;
    bool has_objects = false;
    luaL_checktype(L, TABLE, LUA_TTABLE);
    lua_settop(L, OBJECTS);
    size_t plain = read_keys(L, keys, FEW, &has_objects);
    if (has_objects && lua_isnil(L, OBJECTS))
        return 0;
    if (plain > FEW) {
        char *memory = lua_newuserdatauv(L, (plain + 1) * sizeof *keys, 0);
        keys = (struct key *)(memory + -(uintptr_t)memory % _Alignof(struct key));
        (void)read_keys(L, keys, plain, &has_objects);
    }
    qsort(keys, plain, sizeof *keys, compare);

    size_t count = plain + (has_objects ? lua_rawlen(L, OBJECTS) : 0), fixed = 0;
    uint64_t bits = (uint64_t)lua_tointeger(L, BITS);
    if (!lua_toboolean(L, BITS))
        fixed = count;
    while (fixed < plain && keys[fixed].kind == NUMBER && keys[fixed].number == fixed + 1)
        fixed++;
    lua_createtable(L, (int)count, 0);
    for (size_t i = 1; i <= count; i++) {
        size_t rest = count - fixed, from = i - 1;
        if (i > fixed)
            from = fixed + ((bits >> 33) + (bits & 1 ? rest - i % rest : i)) % rest;
        if (from < plain)
            push_key(L, &keys[from]);
        else
            lua_rawgeti(L, OBJECTS, (lua_Integer)(from - plain) + 1);
        lua_rawseti(L, -2, (lua_Integer)i);
    }
    return 1;
}

/* Whether the table has a key that is not in the list. */
static bool has_grown(lua_State *L, int table, int keys) {
    lua_Integer unknown = 0;
    for (lua_pushnil(L); lua_next(L, table) != 0; lua_pop(L, 1))
        unknown++;
    for (lua_Integer i = 1; lua_rawgeti(L, keys, i) != LUA_TNIL; i++, lua_pop(L, 1))
        unknown -= lua_rawget(L, table) != LUA_TNIL;
    lua_pop(L, 1);
    return unknown > 0;
}

static int next_pair(lua_State *L) {
    enum { TABLE = 1, KEYS, ON_GROWTH, POSITION };
    lua_Integer i = lua_tointeger(L, lua_upvalueindex(POSITION));
    for (; lua_rawgeti(L, lua_upvalueindex(KEYS), ++i) != LUA_TNIL; lua_pop(L, 2)) {
        lua_pushvalue(L, -1);
        if (lua_rawget(L, lua_upvalueindex(TABLE)) != LUA_TNIL) { /* else it was removed since */
            lua_pushinteger(L, i);
            lua_replace(L, lua_upvalueindex(POSITION));
            return 2;
        }
    }
    if (lua_toboolean(L, lua_upvalueindex(ON_GROWTH)) &&
        has_grown(L, lua_upvalueindex(TABLE), lua_upvalueindex(KEYS))) {
        lua_pushvalue(L, lua_upvalueindex(ON_GROWTH));
        lua_call(L, 0, 0);
    }
    return 1;
}

/* iterator(t, keys, on_growth): returns a function that gives one key and its value at each call.
 * At the end, it calls `on_growth`, if there is one, when keys have been added. */
static int keys_iterator(lua_State *L) {
    luaL_checktype(L, 1, LUA_TTABLE);
    luaL_checktype(L, 2, LUA_TTABLE);
    lua_settop(L, 3);
    lua_pushinteger(L, 0);
    lua_pushcclosure(L, next_pair, 4);
    return 1;
}

int luaopen_lunode_sim_keys(lua_State *L) {
    static const luaL_Reg functions[] = {
        {"list", keys_list}, {"iterator", keys_iterator}, {NULL, NULL}};
    luaL_newlib(L, functions);
    return 1;
}
