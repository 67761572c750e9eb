#include "proxies.h"

#include "common.h"
#include "proxy_header.h"

#include <errno.h>
#include <string.h>

static bool to_network(lua_State *L, int index, struct ln_network *out) {
    size_t len = 0;
    const char *text = lua_type(L, index) == LUA_TSTRING ? lua_tolstring(L, index, &len) : "";
    return strlen(text) == len && ln_network_parse(text, out);
}

/* Pushes the networks of the list at index, as a userdata. */
static const struct ln_networks *push_networks(lua_State *L, int index, const char *option) {
    size_t count = lua_rawlen(L, index), keys = 0;
    for (lua_pushnil(L); lua_next(L, index) != 0; lua_pop(L, 1))
        keys++;
    if (keys != count)
        luaL_error(L, "option '%s' must be a list, such as { \"10.0.0.0/8\" }", option);
    struct ln_networks *networks =
        lua_newuserdatauv(L, sizeof *networks + count * sizeof *networks->list, 0);
    networks->count = count;
    for (size_t i = 0; i < count; i++, lua_pop(L, 1)) {
        lua_rawgeti(L, index, (lua_Integer)i + 1);
        if (!to_network(L, -1, &networks->list[i]))
            luaL_error(L,
                       "option '%s' takes numeric addresses, networks such as \"10.0.0.0/8\", and "
                       "\"unix:\", got %s",
                       option, luaL_tolstring(L, -1, NULL));
    }
    return networks;
}

void ln_proxy_take_option(lua_State *L, int list, struct ln_conn_options *options) {
    options->expects_proxy = lua_toboolean(L, -1);
    if (lua_isboolean(L, -1))
        return;
    if (!lua_istable(L, -1) || lua_rawlen(L, -1) == 0)
        luaL_error(L, "option 'proxy_protocol' must be true, false, or a list of the proxies' "
                      "addresses that is not empty");
    options->proxies = push_networks(L, lua_gettop(L), "proxy_protocol");
    lua_rawseti(L, list, LN_PROXIES);
}

static int networks_cover(lua_State *L) {
    struct ln_network inner;
    if (!to_network(L, 1, &inner))
        return 0;
    lua_pushboolean(L, ln_networks_cover(lua_touserdata(L, lua_upvalueindex(1)), &inner));
    return 1;
}

static int networks_new(lua_State *L) {
    luaL_checktype(L, 1, LUA_TTABLE);
    push_networks(L, 1, luaL_checkstring(L, 2));
    lua_pushcclosure(L, networks_cover, 1);
    return 1;
}

static const luaL_Reg functions[] = {{"new", networks_new}, {NULL, NULL}};

int luaopen_lunode_networks(lua_State *L) {
    luaL_newlib(L, functions);
    return 1;
}

static const char *push_reason(lua_State *L, int status) {
    switch (status) {
    case -EACCES:
        return "its address is not in the list of proxies";
    case -ENOMSG:
        return "it has sent no PROXY header; connect through the proxy, and make that send one";
    case -EPROTO:
        return "its PROXY header is malformed";
    case -EMSGSIZE:
        return lua_pushfstring(L, "its PROXY header is longer than %d bytes, or 107 in version 1",
                               LN_PROXY_HEADER_MAX);
    case -ETIMEDOUT:
        return lua_pushfstring(L, "its PROXY header has not arrived within %d s", LN_PROXY_SECONDS);
    case LN_EOF:
        return "it has ended within its PROXY header";
    default:
        return ln_status_text(status);
    }
}

const char *ln_proxy_push_refusal(lua_State *L, const char *to, const char *from, int status,
                                  size_t unlogged) {
    const char *reason = push_reason(L, status);
    const char *others = "";
    if (unlogged > 0)
        others = lua_pushfstring(L, " (and %I more since the last message)", (LUAI_UACINT)unlogged);
    return lua_pushfstring(L, "proxy_protocol on %s: closed a connection from %s: %s%s", to, from,
                           reason, others);
}
