/* lunode.service.writes: the steps of every written row: into and out of the pending rows, into a
 * segment of a write set, and into the store. See service/state/pending.lua and
 * service/state/write_set.lua. */
#include "msgpack_value.h"
#include "store_methods.h"

#include <limits.h>

/* The upvalues. Field names are slower to look up as C strings. */
enum { BUFFER = 1, VALUES, OWNERS, KEYS, ADDED, STORE, GET, UPVALUES = GET };

static int get_field(lua_State *L, int table, int name) {
    lua_pushvalue(L, lua_upvalueindex(name));
    return lua_gettable(L, table);
}

static int look_up(lua_State *L, int table, int key) {
    lua_pushvalue(L, key);
    return lua_rawget(L, table);
}

static void append(lua_State *L, int list, int value) {
    lua_pushvalue(L, value);
    lua_rawseti(L, list, (lua_Integer)lua_rawlen(L, list) + 1);
}

static int pending_get(lua_State *L) {
    enum { SELF = 1, KEY, ALL_VALUES, VALUE, BELOW };
    lua_settop(L, KEY);
    luaL_argexpected(L, get_field(L, SELF, VALUES) == LUA_TTABLE, SELF, "pending rows");
    if (look_up(L, ALL_VALUES, KEY) != LUA_TNIL) {
        if (!lua_toboolean(L, VALUE))
            lua_pushnil(L);
        return 1;
    }
    get_field(L, SELF, STORE);
    struct ln_value *value = NULL;
    struct ln_store *store = ln_test_store(L, BELOW, &value);
    if (store) {
        size_t len = 0;
        const char *key = luaL_checklstring(L, KEY, &len);
        struct ln_detail detail;
        detail.text[0] = '\0';
        return ln_push_stored(L, ln_store_get(store, key, len, &detail, value), &detail, value);
    }
    get_field(L, BELOW, GET); /* other pending rows */
    lua_pushvalue(L, BELOW);
    lua_pushvalue(L, KEY);
    lua_call(L, 2, LUA_MULTRET);
    return lua_gettop(L) - BELOW;
}

/* Returns an empty table with room for a number of rows. */
static int writes_new_map(lua_State *L) {
    lua_Integer count = luaL_checkinteger(L, 1);
    luaL_argcheck(L, count >= 0 && count <= INT_MAX, 1, "out of range");
    lua_createtable(L, 0, (int)count);
    return 1;
}

/* Each step may exceed the memory limit, so the order is one that `rollback` can undo. */
static int pending_put(lua_State *L) {
    enum { SELF = 1, KEY, VALUE, ALL_VALUES, ALL_OWNERS, OPEN, OWNER, UNDO };
    luaL_checktype(L, KEY, LUA_TSTRING);
    lua_settop(L, VALUE);
    for (int name = VALUES; name <= KEYS; name++)
        luaL_argexpected(L, get_field(L, SELF, name) == LUA_TTABLE, SELF, "pending rows");
    if (look_up(L, ALL_OWNERS, KEY) != LUA_TNIL) {
        lua_getfield(L, SELF, "undo");
        lua_getfield(L, SELF, "undo_length");
        lua_Integer length = lua_tointeger(L, -1);
        lua_pushvalue(L, KEY);
        look_up(L, ALL_VALUES, KEY);
        lua_pushvalue(L, OWNER);
        for (int i = 3; i > 0; i--)
            lua_seti(L, UNDO, length + i);
        lua_pushinteger(L, length + 3);
        lua_setfield(L, SELF, "undo_length");
    }
    if (get_field(L, SELF, ADDED) == LUA_TTABLE)
        append(L, lua_gettop(L), KEY);
    if (!lua_rawequal(L, OWNER, OPEN)) {
        append(L, OPEN, KEY);
        lua_pushvalue(L, KEY);
        lua_pushvalue(L, OPEN);
        lua_rawset(L, ALL_OWNERS);
    }
    lua_pushvalue(L, KEY);
    lua_isnil(L, VALUE) ? lua_pushboolean(L, 0) : lua_pushvalue(L, VALUE);
    lua_rawset(L, ALL_VALUES);
    return 0;
}

/* ---- segments */

static int put_text(lua_State *L, struct ln_buffer *out, int index, lua_Integer *room) {
    size_t len = 0;
    const char *text = lua_tolstring(L, index, &len);
    *room -= (lua_Integer)len;
    return text ? ln_msgpack_put_str(out, text, len) : ln_msgpack_put_boolean(out, false);
}

/* Takes the rows after DONE until ROOM is used up. Returns them as MessagePack without an array's
 * head, their number, and the new DONE and ROOM. */
static int writes_encode(lua_State *L) {
    enum { LIST = 1, ALL_VALUES, VERSIONS, DONE, ROOM, OVERHEAD, KEY };
    for (int i = LIST; i <= VERSIONS; i++)
        luaL_checktype(L, i, LUA_TTABLE);
    lua_Integer done = luaL_checkinteger(L, DONE), room = luaL_checkinteger(L, ROOM), count = 0;
    lua_Integer overhead = luaL_checkinteger(L, OVERHEAD), last = (lua_Integer)lua_rawlen(L, LIST);
    struct ln_buffer *out = lua_touserdata(L, lua_upvalueindex(BUFFER));
    int rc = LN_OK;
    ln_buffer_truncate(out, 0);
    while (rc == LN_OK && room > 0 && done < last) {
        lua_settop(L, OVERHEAD);
        lua_rawgeti(L, LIST, ++done);
        /* Without a value, it is a put that failed, and whose error the handler caught. */
        if (lua_rawgeti(L, VERSIONS, done) == LUA_TNIL && look_up(L, ALL_VALUES, KEY) == LUA_TNIL)
            continue;
        rc = put_text(L, out, KEY, &room);
        rc = rc == LN_OK ? put_text(L, out, -1, &room) : rc;
        room -= overhead;
        count++;
    }
    if (rc != LN_OK)
        return luaL_error(L, "%s", ln_status_text(rc));
    lua_pushlstring(L, ln_buffer_data(out), ln_buffer_len(out));
    if (out->cap > 256 << 10)
        ln_buffer_free(out);
    lua_pushinteger(L, count);
    lua_pushinteger(L, done);
    lua_pushinteger(L, room);
    return 4;
}

/* Takes the next token with its bytes, which it returns; NULL for anything but a string. */
static const char *take(lua_State *L, const char **at, const char *end,
                        struct ln_msgpack_token *token) {
    size_t used = 0;
    if (ln_msgpack_read_token(*at, (size_t)(end - *at), token, &used) != 1 ||
        token->count > (size_t)(end - *at) - used)
        luaL_error(L, "a write set is malformed");
    const char *text = token->type == LN_MSGPACK_STR ? *at + used : NULL;
    *at += used + (text ? token->count : 0);
    return text;
}

static int writes_apply(lua_State *L) {
    struct ln_store *store = ln_check_store(L);
    struct ln_pieces body = ln_check_pieces(L, 2);
    const char *at = body.at, *end = at + body.left;
    struct ln_msgpack_token list, key, value;
    take(L, &at, end, &list);
    bool is_valid = list.type == LN_MSGPACK_ARRAY && list.count % 2 == 0;
    for (uint32_t i = 0; is_valid && i < list.count; i += 2) {
        const char *row = take(L, &at, end, &key), *bytes = take(L, &at, end, &value);
        is_valid = row && (bytes || (value.type == LN_MSGPACK_BOOLEAN && !value.integer));
        if (is_valid)
            ln_check_written(L, bytes ? ln_store_put(store, row, key.count, bytes, value.count)
                                      : ln_store_delete(store, row, key.count));
    }
    return is_valid ? 0 : luaL_error(L, "a write set is malformed");
}

static int free_buffer(lua_State *L) {
    ln_buffer_free(lua_touserdata(L, 1));
    return 0;
}

int luaopen_lunode_service_writes(lua_State *L) {
    static const char *const names[] = {"values", "owners", "keys", "added", "store", "get"};
    static const luaL_Reg functions[] = {{"get", pending_get},    {"new_map", writes_new_map},
                                         {"put", pending_put},    {"encode", writes_encode},
                                         {"apply", writes_apply}, {NULL, NULL}};
    luaL_newlibtable(L, functions);
    ln_new_state(L, sizeof(struct ln_buffer), 0, "lunode.service.writes", free_buffer);
    for (int i = VALUES; i <= UPVALUES; i++)
        lua_pushstring(L, names[i - VALUES]);
    luaL_setfuncs(L, functions, UPVALUES);
    return 1;
}
