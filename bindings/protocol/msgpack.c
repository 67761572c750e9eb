/* lunode.msgpack: Lua values to MessagePack, and back. Types in lunode.meta.lua. */
#include "conn.h"
#include "msgpack_value.h"

#include <errno.h>
#include <string.h>

#define STATE_TYPE "lunode.msgpack.state"

enum {
    SCRATCH_KEPT = 64 << 10,
    UNMETERED = 256 << 10, /* bytes that are encoded too quickly to matter to a limit */
};

/* What every function has as its upvalue; its user value 1 is the types. */
struct state {
    struct ln_buffer scratch; /* freed by __gc, so that an error in between leaks nothing */
    const struct ln_msgpack_types *types;
};

static struct state *get_state(lua_State *L) {
    return lua_touserdata(L, lua_upvalueindex(1));
}

static int state_gc(lua_State *L) {
    struct state *state = lua_touserdata(L, 1);
    ln_buffer_free(&state->scratch);
    return 0;
}

/* ---- encoding */

static void empty_scratch(struct ln_buffer *b) {
    ln_buffer_truncate(b, 0);
    if (b->cap > SCRATCH_KEPT)
        ln_buffer_trim(b);
}

static bool push_encoded(lua_State *L, int index, lua_Integer max) {
    struct ln_buffer *b = &get_state(L)->scratch;
    const struct ln_msgpack_types *types = get_state(L)->types;
    bool is_metered = max > UNMETERED && ln_msgpack_is_metered(L, index);
    empty_scratch(b); /* what an error left there */
    bool fits = ln_msgpack_encode_within(L, types, b, index, is_metered ? UNMETERED : (size_t)max);
    if (!fits && is_metered) {
        empty_scratch(b); /* other code uses it while this is suspended */
        fits = ln_msgpack_charge(L, types, index, (size_t)max, LN_MSGPACK_MAX_DEPTH);
        empty_scratch(b);
        fits = fits && ln_msgpack_encode_within(L, types, b, index, (size_t)max);
    }
    if (fits)
        lua_pushlstring(L, ln_buffer_data(b), ln_buffer_len(b));
    empty_scratch(b);
    return fits;
}

static int msgpack_encode(lua_State *L) {
    luaL_checkany(L, 1);
    return push_encoded(L, 1, LUA_MAXINTEGER);
}

static int msgpack_encode_within(lua_State *L) {
    lua_Integer max = luaL_checkinteger(L, 1);
    luaL_argcheck(L, max > 0, 1, "a number of bytes from 1 expected");
    luaL_checkany(L, 2);
    return push_encoded(L, 2, max) ? 1 : ln_push_failure(L, -EMSGSIZE, NULL);
}

/* conn:write(msgpack.encode(value)), for connections that are none of ours. */
static int write_by_method(lua_State *L, lua_Integer max) {
    luaL_argexpected(L, lua_istable(L, 1) || lua_isuserdata(L, 1), 1, LN_CONN_TYPE);
    lua_settop(L, 2);
    lua_getfield(L, 1, "write");
    lua_pushvalue(L, 1);
    if (!push_encoded(L, 2, max))
        return ln_push_failure(L, -EMSGSIZE, NULL);
    lua_call(L, 2, LUA_MULTRET);
    return lua_gettop(L) - 2;
}

static int msgpack_write(lua_State *L) {
    struct ln_conn *conn = ln_conn_test(L, 1);
    luaL_checkany(L, 2);
    lua_Integer max = luaL_optinteger(L, 3, LUA_MAXINTEGER);
    luaL_argcheck(L, max > 0, 3, "a number of bytes from 1 expected");
    if (!conn)
        return write_by_method(L, max);
    if (!conn->stream)
        return ln_conn_push_written(L, -ENOTCONN);
    struct ln_buffer *out = ln_stream_out(conn->stream);
    if (!out) /* the stream knows why */
        return ln_conn_push_written(L, ln_stream_write(conn->stream, "", 0));
    if (!ln_msgpack_encode_within(L, get_state(L)->types, out, 2, (size_t)max)) {
        ln_buffer_trim(out);
        return ln_push_failure(L, -EMSGSIZE, NULL);
    }
    return ln_conn_push_written(L, ln_stream_wrote(conn->stream));
}

/* ---- values with a type of their own */

static int set_tag(lua_State *L, const char *type) {
    luaL_checktype(L, 1, LUA_TTABLE);
    lua_settop(L, 1);
    luaL_setmetatable(L, type);
    return 1;
}

static int msgpack_array(lua_State *L) {
    return set_tag(L, LN_MSGPACK_ARRAY_TYPE);
}

static int msgpack_map(lua_State *L) {
    return set_tag(L, LN_MSGPACK_MAP_TYPE);
}

/* The string at index, for a blob. */
static void push_bytes(lua_State *L, int index) {
    luaL_checktype(L, index, LUA_TSTRING);
    luaL_argcheck(L, lua_rawlen(L, index) <= UINT32_MAX, index, "4 GiB or more");
    lua_pushvalue(L, index);
}

static int msgpack_bin(lua_State *L) {
    push_bytes(L, 1);
    ln_msgpack_new_blob(L, LN_MSGPACK_USER_BIN, 0);
    return 1;
}

static int msgpack_ext(lua_State *L) {
    lua_Integer type = luaL_checkinteger(L, 1);
    luaL_argcheck(L, type >= INT8_MIN && type <= INT8_MAX, 1, "a type is from -128 to 127");
    push_bytes(L, 2);
    ln_msgpack_new_blob(L, LN_MSGPACK_USER_EXT, (int8_t)type);
    return 1;
}

static int null_tostring(lua_State *L) {
    lua_pushliteral(L, "null");
    return 1;
}

static int blob_index(lua_State *L) {
    const struct ln_msgpack_blob *blob = lua_touserdata(L, 1);
    bool is_ext = luaL_testudata(L, 1, LN_MSGPACK_EXT_TYPE) != NULL;
    if (!is_ext)
        luaL_checkudata(L, 1, LN_MSGPACK_BIN_TYPE);
    const char *key = lua_type(L, 2) == LUA_TSTRING ? lua_tostring(L, 2) : "";
    if (strcmp(key, "data") == 0)
        lua_getiuservalue(L, 1, 1);
    else if (is_ext && strcmp(key, "type") == 0)
        lua_pushinteger(L, blob->type);
    else
        lua_pushnil(L);
    return 1;
}

static int blob_eq(lua_State *L) {
    const struct ln_msgpack_blob *a = NULL, *b = NULL;
    static const char *const types[] = {LN_MSGPACK_BIN_TYPE, LN_MSGPACK_EXT_TYPE};
    for (int i = 0; i < 2 && !(a && b); i++) {
        a = luaL_testudata(L, 1, types[i]);
        b = luaL_testudata(L, 2, types[i]);
    }
    if (a && b && a->type == b->type) {
        lua_getiuservalue(L, 1, 1);
        lua_getiuservalue(L, 2, 1);
        lua_pushboolean(L, lua_rawequal(L, -1, -2));
    } else {
        lua_pushboolean(L, 0);
    }
    return 1;
}

static int bin_tostring(lua_State *L) {
    luaL_checkudata(L, 1, LN_MSGPACK_BIN_TYPE);
    lua_getiuservalue(L, 1, 1);
    return 1;
}

static int ext_tostring(lua_State *L) {
    const struct ln_msgpack_blob *ext = luaL_checkudata(L, 1, LN_MSGPACK_EXT_TYPE);
    lua_getiuservalue(L, 1, 1);
    lua_pushfstring(L, "ext %d (%I bytes)", ext->type, (LUAI_UACINT)lua_rawlen(L, -1));
    return 1;
}

/* ---- decoding */

struct decode_options {
    bool bin;
    size_t max_tables;
    struct ln_msgpack_limits limits;
};

static void check_decode_options(lua_State *L, int index, struct decode_options *o) {
    if (lua_isnoneornil(L, index))
        return;
    luaL_checktype(L, index, LUA_TTABLE);
    static const char *const names[] = {"bin", "max_message", "max_tables", "max_values", NULL};
    for (lua_pushnil(L); lua_next(L, index) != 0; lua_pop(L, 1)) {
        const char *key = lua_type(L, -2) == LUA_TSTRING ? lua_tostring(L, -2) : "?";
        if (strcmp(key, "bin") == 0)
            o->bin = ln_check_boolean(L, key);
        else if (strcmp(key, "max_message") == 0)
            o->limits.max_bytes = (size_t)ln_check_count(L, key, 1, (lua_Integer)1 << 40);
        else if (strcmp(key, "max_tables") == 0)
            o->max_tables = (size_t)ln_check_count(L, key, 1, LUA_MAXINTEGER);
        else if (strcmp(key, "max_values") == 0)
            o->limits.max_values = (uint32_t)ln_check_count(L, key, 1, UINT32_MAX);
        else
            ln_unknown_option(L, key, names);
    }
}

static int push_malformed(lua_State *L, const char *why) {
    struct ln_detail detail;
    ln_detail_set(&detail, -EPROTO, "%s", why);
    return ln_push_failure(L, -EPROTO, &detail);
}

/* The default of max_tables grows with the input, so that a large file of records is decoded. */
enum { MIN_TABLES = 1 << 22, BYTES_PER_TABLE = 8 };

static int decode(lua_State *L, bool is_own) {
    size_t len = 0, size = 0;
    const char *error = NULL;
    const char *bytes = luaL_checklstring(L, 1, &len);
    lua_Integer position = luaL_optinteger(L, 2, 1);
    luaL_argcheck(L, position >= 1 && (lua_Unsigned)position <= len + 1, 2, "out of range");
    struct decode_options o = {.limits = LN_MSGPACK_LIMITS_DEFAULT};
    o.max_tables = is_own ? SIZE_MAX : len / BYTES_PER_TABLE;
    if (o.max_tables < MIN_TABLES)
        o.max_tables = MIN_TABLES;
    /* The other defaults refuse only lengths that are announced and absent. A value takes at least
     * one byte. */
    if (len > o.limits.max_bytes)
        o.limits.max_bytes = len;
    if (len > o.limits.max_values)
        o.limits.max_values = len < UINT32_MAX ? (uint32_t)len : UINT32_MAX;
    check_decode_options(L, 3, &o);
    const char *data = bytes + position - 1;
    struct ln_msgpack_token token;
    if (ln_msgpack_read_token(data, len - (size_t)(position - 1), &token, &size) == 1 &&
        token.type == LN_MSGPACK_INTEGER && size <= o.limits.max_bytes) { /* needs no scan */
        lua_pushinteger(L, token.integer);
        lua_pushinteger(L, position + (lua_Integer)size);
        return 2;
    }
    struct ln_msgpack_scanner scanner;
    ln_msgpack_scanner_init(&scanner);
    scanner.limits = o.limits;
    int rc = ln_msgpack_scan(&scanner, data, len - (size_t)(position - 1), &size);
    if (rc < 0)
        return push_malformed(L, scanner.error);
    if (rc == 0) {
        lua_pushnil(L);
        return 1;
    }
    if (ln_msgpack_exceeds_tables(data, size, o.max_tables))
        return push_malformed(L, lua_pushfstring(L, "more than %I arrays and maps (max_tables)",
                                                 (LUAI_UACINT)o.max_tables));
    if (!ln_msgpack_push(L, data, size, o.bin, UINT64_MAX, &error))
        return push_malformed(L, error);
    lua_pushinteger(L, position + (lua_Integer)size);
    return 2;
}

static int msgpack_decode(lua_State *L) {
    return decode(L, false);
}

static int msgpack_decode_own(lua_State *L) {
    return decode(L, true);
}

/* ---- MessagePack-RPC */

static bool is_scalar(lua_State *L, int index) {
    int type = lua_type(L, index);
    return type == LUA_TSTRING || type == LUA_TNUMBER || type == LUA_TBOOLEAN;
}

static int msgpack_plain_request(lua_State *L) {
    enum { MESSAGE = 1, KIND, ID, NAME, PARAMS };
    lua_settop(L, MESSAGE);
    if (!lua_istable(L, MESSAGE))
        return 0;
    for (int i = 1; i <= 4; i++)
        lua_rawgeti(L, MESSAGE, i);
    if (!lua_isinteger(L, KIND) || lua_tointeger(L, KIND) != 0 || !lua_isinteger(L, ID) ||
        (lua_Unsigned)lua_tointeger(L, ID) > UINT32_MAX || lua_type(L, NAME) != LUA_TSTRING ||
        !lua_istable(L, PARAMS) || lua_getmetatable(L, PARAMS))
        return 0;
    lua_Integer count = (lua_Integer)lua_rawlen(L, PARAMS);
    lua_pushnil(L);
    if (count == 0 && lua_next(L, PARAMS) != 0) /* a map */
        return 0;
    for (lua_Integer i = 1; i <= count; i++) {
        lua_settop(L, PARAMS);
        lua_rawgeti(L, PARAMS, i);
        if (!is_scalar(L, -1))
            return 0;
    }
    lua_settop(L, PARAMS);
    return 3;
}

/* ---- the module */

static const luaL_Reg msgpack_functions[] = {{"encode", msgpack_encode},
                                             {"decode", msgpack_decode},
                                             {"decode_own", msgpack_decode_own},
                                             {"plain_request", msgpack_plain_request},
                                             {"encode_within", msgpack_encode_within},
                                             {"write", msgpack_write},
                                             {"array", msgpack_array},
                                             {"map", msgpack_map},
                                             {"bin", msgpack_bin},
                                             {"ext", msgpack_ext},
                                             {NULL, NULL}};

static const luaL_Reg null_meta[] = {{"__tostring", null_tostring}, {NULL, NULL}};
static const luaL_Reg bin_meta[] = {
    {"__index", blob_index}, {"__eq", blob_eq}, {"__tostring", bin_tostring}, {NULL, NULL}};
static const luaL_Reg ext_meta[] = {
    {"__index", blob_index}, {"__eq", blob_eq}, {"__tostring", ext_tostring}, {NULL, NULL}};

static void set_meta(lua_State *L, const char *type, const luaL_Reg *meta) {
    luaL_getmetatable(L, type);
    luaL_setfuncs(L, meta, 0);
    lua_pop(L, 1);
}

static void push_state(lua_State *L) {
    struct state *state = ln_new_state(L, sizeof *state, 1, STATE_TYPE, state_gc);
    state->types = ln_msgpack_push_types(L);
    lua_setiuservalue(L, -2, 1);
}

int luaopen_lunode_msgpack(lua_State *L) {
    luaL_newlibtable(L, msgpack_functions);
    ln_msgpack_push_types(L);
    lua_getiuservalue(L, -1, LN_MSGPACK_USER_NULL);
    lua_setfield(L, -3, "null");
    lua_pop(L, 1);
    set_meta(L, LN_MSGPACK_NULL_TYPE, null_meta);
    set_meta(L, LN_MSGPACK_BIN_TYPE, bin_meta);
    set_meta(L, LN_MSGPACK_EXT_TYPE, ext_meta);
    push_state(L);
    luaL_setfuncs(L, msgpack_functions, 1);
    return 1;
}
