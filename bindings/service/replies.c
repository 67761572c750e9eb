/* lunode.service.replies: writes the results of consecutive calls to their connection. It stops at
 * a call that has failed, or whose result needs a conversion; the protocol's Lua module words that
 * reply. */
#include "conn.h"
#include "resp_value.h"

/* The upvalues. Field names are slower to look up as C strings. */
enum { REFUSAL = 1, ERR, BYTES, VALUE, MSGID, MARK, MOVED, RESP_TYPES };
enum { SOCKET = 1, LIST, FIRST, LAST, MAX_SENT, INDEX, CALL }; /* the stack */

static int get_field(lua_State *L, int name) {
    lua_pushvalue(L, lua_upvalueindex(name));
    return lua_rawget(L, CALL);
}

static bool put_result(lua_State *L, struct ln_buffer *out) {
    size_t len = 0;
    bool is_encoded = get_field(L, BYTES) == LUA_TSTRING;
    int type = is_encoded ? LUA_TSTRING : get_field(L, VALUE);
    const char *text = type == LUA_TSTRING ? lua_tolstring(L, -1, &len) : NULL;
    if (text)
        return !(is_encoded ? ln_buffer_append(out, text, len)
                            : ln_msgpack_put_str(out, text, len));
    if (type == LUA_TNUMBER)
        return !(lua_isinteger(L, -1) ? ln_msgpack_put_integer(out, lua_tointeger(L, -1))
                                      : ln_msgpack_put_float(out, lua_tonumber(L, -1)));
    return type == LUA_TBOOLEAN ? !ln_msgpack_put_boolean(out, lua_toboolean(L, -1))
                                : type == LUA_TNIL && !ln_msgpack_put_nil(out);
}

/* [mark or INDEX, result, nil], as service.call answers. */
static bool put_outcome(lua_State *L, struct ln_buffer *out) {
    return !get_field(L, MOVED) && !ln_buffer_append(out, "\x93", 1) &&
           !ln_msgpack_put_integer(out, lua_tointeger(L, get_field(L, MARK) ? -1 : INDEX)) &&
           put_result(L, out) && !ln_msgpack_put_nil(out);
}

/* [1, msgid, nil, result] */
static bool put_rpc(lua_State *L, struct ln_buffer *out, const struct ln_conn *socket) {
    (void)socket;
    size_t start = ln_buffer_len(out);
    return get_field(L, MSGID) && !ln_buffer_append(out, "\x94\x01", 2) &&
           !ln_msgpack_put_integer(out, lua_tointeger(L, -1)) && !ln_msgpack_put_nil(out) &&
           (lua_isnil(L, INDEX) ? put_result(L, out) : put_outcome(L, out)) &&
           ln_buffer_len(out) - start <= (size_t)lua_tointeger(L, MAX_SENT);
}

static bool put_resp(lua_State *L, struct ln_buffer *out, const struct ln_conn *socket) {
    if (get_field(L, BYTES) || get_field(L, VALUE) == LUA_TTABLE || lua_isuserdata(L, -1))
        return false;
    ln_resp_encode(L, lua_touserdata(L, lua_upvalueindex(RESP_TYPES)), out, -1,
                   socket->settings.protocol);
    return true;
}

/* Returns the number of replies, and whether the socket's queue is full. */
static inline int write_all(lua_State *L,
                            bool (*put)(lua_State *, struct ln_buffer *, const struct ln_conn *)) {
    lua_Integer first = luaL_checkinteger(L, FIRST), last = luaL_checkinteger(L, LAST), at = first;
    luaL_checktype(L, LIST, LUA_TTABLE);
    const struct ln_conn *socket = ln_conn_test(L, SOCKET);
    struct ln_buffer *out = socket && socket->stream ? ln_stream_out(socket->stream) : NULL;
    int status = LN_OK;
    for (; out && at <= last && status == LN_OK; at++) {
        size_t start = ln_buffer_len(out);
        lua_settop(L, INDEX);
        if (lua_rawgeti(L, LIST, at) != LUA_TTABLE || get_field(L, REFUSAL) || get_field(L, ERR) ||
            !put(L, out, socket)) {
            ln_buffer_truncate(out, start);
            break;
        }
        status = ln_stream_wrote(socket->stream);
    }
    lua_pushinteger(L, at - first);
    lua_pushboolean(L, status == LN_STREAM_FULL);
    return 2;
}

static int replies_rpc(lua_State *L) {
    return write_all(L, put_rpc);
}

static int replies_resp(lua_State *L) {
    return write_all(L, put_resp);
}

int luaopen_lunode_service_replies(lua_State *L) {
    static const char *const names[] = {"refusal", "err",  "bytes", "value",
                                        "msgid",   "mark", "moved"};
    static const luaL_Reg functions[] = {
        {"rpc", replies_rpc}, {"resp", replies_resp}, {NULL, NULL}};
    luaL_newlibtable(L, functions);
    for (int i = REFUSAL; i < RESP_TYPES; i++)
        lua_pushstring(L, names[i - REFUSAL]);
    ln_resp_push_types(L);
    luaL_setfuncs(L, functions, RESP_TYPES);
    return 1;
}
