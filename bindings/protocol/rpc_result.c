/* lunode.rpc.result(conn, msgid, value, max_bytes): writes a successful MessagePack-RPC response.
 * Returns as conn:write does, or nothing if it cannot write it; the caller then uses msgpack.write,
 * which is slower but tells why. */
#include "conn.h"
#include "msgpack_value.h"

static int write_result(lua_State *L) {
    lua_Integer id = luaL_checkinteger(L, 2), max = luaL_checkinteger(L, 4);
    const struct ln_msgpack_types *types = lua_touserdata(L, lua_upvalueindex(1));
    const struct ln_conn *conn = ln_conn_test(L, 1);
    struct ln_buffer *out = conn && conn->stream ? ln_stream_out(conn->stream) : NULL;
    if (conn) /* the caller continues with the next request, and saves a call of next_handler */
        conn->process->handlers++;
    if (!out || !ln_msgpack_encode_response(L, types, out, id, 3, (size_t)max))
        return 0;
    return ln_conn_push_written(L, ln_stream_wrote(conn->stream));
}

int luaopen_lunode_rpc_result(lua_State *L) {
    ln_msgpack_push_types(L);
    lua_pushcclosure(L, write_result, 1);
    return 1;
}
