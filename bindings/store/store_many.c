/* store:take_all and store:put_all: rows that differ only in how their keys end, in one call. */
#include "store_methods.h"

#include <string.h>

/* The keys: a prefix, and ends of one length. */
struct many {
    char *key; /* the one whose turn it is; it belongs to a userdata on the stack */
    size_t prefix, width, count;
    const char *ends;
};

/* (self, prefix, ends, width, …) */
static struct many check_keys(lua_State *L) {
    size_t len;
    struct many m = {.key = NULL};
    const char *prefix = luaL_checklstring(L, 2, &m.prefix);
    m.ends = luaL_checklstring(L, 3, &len);
    lua_Integer width = luaL_checkinteger(L, 4);
    luaL_argcheck(L, width > 0 && width <= 64, 4, "from 1 to 64 expected");
    m.width = (size_t)width;
    luaL_argcheck(L, len % m.width == 0, 3, "whole ends expected");
    m.count = len / m.width;
    m.key = lua_newuserdatauv(L, m.prefix + m.width, 0);
    memcpy(m.key, prefix, m.prefix);
    return m;
}

static void end_with(const struct many *m, size_t i) {
    memcpy(m->key + m->prefix, m->ends + i * m->width, m->width);
}

/* A value without its first bytes; false: there is no row. */
static bool push_value(lua_State *L, struct ln_store *store, const struct many *m, size_t skip) {
    struct ln_value value = {0};
    if (!ln_read_row(L, store, m->key, m->prefix + m->width, &value)) {
        lua_pushboolean(L, 0);
        return false;
    }
    skip = skip < value.len ? skip : value.len;
    lua_pushlstring(L, value.data + skip, value.len - skip); /* raises without memory only */
    ln_value_release(&value);
    return true;
}

int ln_store_take_all(lua_State *L) {
    struct ln_store *store = ln_check_store(L);
    bool wanted = !lua_isnoneornil(L, 5);
    lua_Integer skip = luaL_optinteger(L, 5, 0);
    luaL_argcheck(L, skip >= 0, 5, "at least 0 expected");
    struct many m = check_keys(L);
    if (wanted)
        lua_createtable(L, m.count < 1024 ? (int)m.count : 0, 0);
    for (size_t i = 0; i < m.count; i++) {
        end_with(&m, i);
        bool there = !wanted || push_value(L, store, &m, (size_t)skip);
        if (wanted)
            lua_rawseti(L, -2, (lua_Integer)i + 1);
        if (there)
            ln_check_written(L, ln_store_delete(store, m.key, m.prefix + m.width));
    }
    return wanted;
}

int ln_store_put_all(lua_State *L) {
    struct ln_store *store = ln_check_store(L);
    size_t len;
    const char *value = luaL_checklstring(L, 5, &len);
    struct many m = check_keys(L);
    for (size_t i = 0; i < m.count; i++) {
        end_with(&m, i);
        ln_check_written(L, ln_store_put(store, m.key, m.prefix + m.width, value, len));
    }
    return 0;
}
