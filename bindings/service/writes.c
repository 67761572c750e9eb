/* lunode.service.writes: the steps of every written row: into and out of the pending rows, into a
 * segment of a write set, and into the store. See service/state/pending.lua and
 * service/state/write_set.lua. */
#include "msgpack_value.h"
#include "row_set.h"
#include "store_methods.h"

/* The upvalues. Field names are slower to look up as C strings. */
enum { BUFFER = 1, STORE, GET, UPVALUES = GET };

static int get_field(lua_State *L, int table, int name) {
    lua_pushvalue(L, lua_upvalueindex(name));
    return lua_gettable(L, table);
}

static int pending_get(lua_State *L) {
    enum { SELF = 1, KEY, SET, BELOW };
    luaL_checktype(L, KEY, LUA_TSTRING);
    lua_settop(L, KEY);
    const struct ln_row_set *set = ln_row_set_push_open(L, SELF);
    luaL_argexpected(L, set, SELF, "pending rows");
    struct ln_bytes key = ln_to_bytes(L, KEY), pending;
    if (ln_row_set_find(L, set, key, &pending)) {
        ln_push_bytes(L, pending);
        return 1;
    }
    get_field(L, SELF, STORE);
    struct ln_value *value = NULL;
    struct ln_store *store = ln_test_store(L, BELOW, &value);
    if (store) {
        struct ln_detail detail;
        detail.text[0] = '\0';
        int rc = ln_store_get(store, key.data, key.len, &detail, value);
        return ln_push_stored(L, rc, &detail, value);
    }
    get_field(L, BELOW, GET); /* other pending rows */
    lua_pushvalue(L, BELOW);
    lua_pushvalue(L, KEY);
    lua_call(L, 2, LUA_MULTRET);
    return lua_gettop(L) - BELOW;
}

/* ---- segments */

enum { SET = 1, HISTORY, DONE, ROOM, OVERHEAD }; /* the arguments of `encode` */

/* The history keeps the strings alive. */
static void get_version(lua_State *L, size_t position, struct ln_bytes *key,
                        struct ln_bytes *value) {
    int type = lua_rawgeti(L, HISTORY, 2 * (lua_Integer)position + 1);
    luaL_argcheck(L, type == LUA_TSTRING, HISTORY, "a row must be a string");
    *key = ln_to_bytes(L, OVERHEAD + 1);
    type = lua_rawgeti(L, HISTORY, 2 * (lua_Integer)position + 2);
    *value = type == LUA_TSTRING ? ln_to_bytes(L, OVERHEAD + 2) : (struct ln_bytes){0};
    lua_settop(L, OVERHEAD);
}

static void put_bytes(lua_State *L, struct ln_buffer *out, struct ln_bytes bytes) {
    int rc = bytes.data ? ln_msgpack_put_str(out, bytes.data, bytes.len)
                        : ln_msgpack_put_boolean(out, false);
    if (rc != LN_OK)
        luaL_error(L, "%s", ln_status_text(rc));
}

/* The rows of a write set are the versions in its history, and then the rows of the set that differ
 * from their last version. Takes those after DONE until ROOM is used up. Returns them as
 * MessagePack without an array's head, their number, the new DONE and ROOM, and whether any are
 * left. */
static int writes_encode(lua_State *L) {
    struct ln_row_set *set = ln_row_set_test(L, SET);
    luaL_argexpected(L, set, SET, "write set");
    luaL_checktype(L, HISTORY, LUA_TTABLE);
    size_t done = (size_t)luaL_checkinteger(L, DONE), versions = lua_rawlen(L, HISTORY) / 2;
    size_t last = versions + ln_row_set_count(set);
    lua_Integer room = luaL_checkinteger(L, ROOM), overhead = luaL_checkinteger(L, OVERHEAD);
    lua_Integer count = 0;
    struct ln_buffer *out = lua_touserdata(L, lua_upvalueindex(BUFFER));
    lua_settop(L, OVERHEAD);
    ln_buffer_truncate(out, 0);
    struct ln_bytes key, value;
    for (size_t i = 0; done == 0 && i < versions; i++) {
        get_version(L, i, &key, &value);
        ln_row_set_note_version(set, key, value);
    }
    for (; done < last; done++) {
        if (done < versions)
            get_version(L, done, &key, &value);
        else if (!ln_row_set_at(set, done - versions, &key, &value))
            continue;
        if (room <= 0)
            break;
        put_bytes(L, out, key);
        put_bytes(L, out, value);
        room -= (lua_Integer)(key.len + value.len) + overhead;
        count++;
    }
    lua_pushlstring(L, ln_buffer_data(out), ln_buffer_len(out));
    if (out->cap > 256 << 10)
        ln_buffer_free(out);
    lua_pushinteger(L, count);
    lua_pushinteger(L, (lua_Integer)done);
    lua_pushinteger(L, room);
    lua_pushboolean(L, done < last);
    return 5;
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
    static const char *const names[] = {"store", "get"};
    static const luaL_Reg functions[] = {
        {"get", pending_get}, {"encode", writes_encode}, {"apply", writes_apply}, {NULL, NULL}};
    luaL_newlibtable(L, functions);
    ln_new_state(L, sizeof(struct ln_buffer), 0, "lunode.service.writes", free_buffer);
    for (int i = STORE; i <= UPVALUES; i++)
        lua_pushstring(L, names[i - STORE]);
    luaL_setfuncs(L, functions, UPVALUES);
    ln_row_set_add_functions(L);
    return 1;
}
