/* decoder = {frame = …, decode = …, encode = …}: a script's protocol. */
#include "decoder.h"

#include <errno.h>
#include <string.h>

enum { MAX_REFUSAL = 255 }; /* bytes; the reason may quote the peer's input */

static bool has_field(lua_State *L, const char *name) {
    lua_pushstring(L, name);
    bool has = lua_rawget(L, -2) != LUA_TNIL;
    lua_pop(L, 1);
    return has;
}

bool ln_protocol_test(lua_State *L) {
    return lua_istable(L, -1) &&
           (has_field(L, "frame") || has_field(L, "decode") || has_field(L, "encode"));
}

static bool take_function(lua_State *L, const char *name, int callbacks, int slot) {
    lua_pushstring(L, name);
    int type = lua_rawget(L, -2);
    if (type != LUA_TNIL && type != LUA_TFUNCTION)
        luaL_error(L, "option 'decoder.%s' must be a function, got a %s", name,
                   lua_typename(L, type));
    lua_rawseti(L, callbacks, slot);
    return type == LUA_TFUNCTION;
}

void ln_protocol_take(lua_State *L, int callbacks, struct ln_protocol *protocol) {
    static const char *const names[] = {"decode", "encode", "frame", NULL};
    ln_check_names(L, -1, names);
    protocol->is_declared = true;
    protocol->decodes = take_function(L, "decode", callbacks, LN_DECODE);
    protocol->encodes = take_function(L, "encode", callbacks, LN_ENCODE);
    lua_pushvalue(L, -1);
    lua_rawseti(L, callbacks, LN_PROTOCOL);
}

/* Replaces the value on top of the stack with the function in a slot and its three arguments. */
static void push_call(lua_State *L, int slots, int function, bool is_request) {
    lua_pushvalue(L, -1);
    lua_copy(L, slots + function, -2);
    lua_pushvalue(L, slots + LN_SLOT_STATE);
    lua_pushboolean(L, is_request);
}

/* The reason is on top of the stack. It is kept, because a connection offers refused input again,
 * and decode may have changed its state by then. */
static int refuse(lua_State *L, struct ln_decoder *d) {
    if (lua_istable(L, -1)) {
        lua_pushliteral(L, "message");
        lua_rawget(L, -2);
    }
    const char *reason =
        lua_type(L, -1) == LUA_TSTRING ? lua_tostring(L, -1) : "decode has returned no message";
    d->refusal = strndup(reason, MAX_REFUSAL);
    d->error = d->refusal ? d->refusal : "malformed message";
    return -EPROTO;
}

/* An error means malformed input, because that is how string.unpack reports a short frame. */
int ln_protocol_decode(lua_State *L, struct ln_decoder *d) {
    if (d->refusal) {
        d->error = d->refusal;
        return -EPROTO;
    }
    push_call(L, d->slots, LN_SLOT_DECODE, !d->protocol.is_client);
    d->broken = true; /* so that decode can neither free its own decoder nor enter it again */
    int status = lua_pcall(L, 3, 2, 0);
    d->broken = false;
    if (status == LUA_ERRMEM)
        return lua_error(L);
    if (status != LUA_OK || lua_isnil(L, -2))
        return refuse(L, d);
    lua_pop(L, 1);
    return 1;
}

void ln_protocol_encode(lua_State *L, const struct ln_decoder *d, int slots) {
    if (!d->protocol.encodes || lua_isnil(L, -1))
        return;
    bool takes_values = d->ops == &ln_decoder_msgpack; /* encode may close the decoder */
    push_call(L, slots, LN_SLOT_ENCODE, d->protocol.is_client);
    lua_call(L, 3, 1);
    int type = lua_type(L, -1);
    if (type != LUA_TSTRING && (type == LUA_TNIL || !takes_values))
        luaL_error(L, "the protocol's encode must return a frame%s, got %s",
                   takes_values ? "" : " as a string", lua_typename(L, type));
}
