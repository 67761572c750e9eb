/* What scripts can say of connections: tables of options, read and checked. */
#include "conn_options.h"

#include "conn.h"
#include "proxies.h"
#include "resp_names.h"
#include "tls_option.h"

#include <stdlib.h>
#include <string.h>

static const char *const callback_names[] = {
    [LN_ON_CONNECT] = "on_connect",
    [LN_ON_READ] = "on_read",
    [LN_ON_WRITABLE] = "on_writable",
    [LN_ON_HANGUP] = "on_hangup",
    [LN_ON_END] = "on_end",
    [LN_ON_CLOSE] = "on_close",
    [LN_ON_MESSAGE] = "on_message",
    [LN_ON_LONG_MESSAGE] = "on_long_message",
    [LN_ON_SHORT_MESSAGE] = "on_short_message",
    [LN_ON_BAD_MESSAGE] = "on_bad_message",
    [LN_ON_ERROR] = "on_error",
};

/* The names of all options, for the error about an unknown one. */
#define SETTINGS                                                                                   \
    "authenticated", "cap", "high", "idle_timeout", "keepalive", "low", "max_args", "max_bulk",    \
        "max_line", "max_message", "max_tables", "max_values", "nodelay", "protocol",              \
        "queue_replies", "read_timeout", "shared_cap", "short_messages", "user_timeout",           \
        "write_timeout"
#define OPTIONS                                                                                    \
    SETTINGS, "ahead", "carries", "decoder", "names", "on_bad_message", "on_close", "on_connect",  \
        "on_end", "on_error", "on_hangup", "on_long_message", "on_message", "on_read",             \
        "on_short_message", "on_writable", "tls"
static const char *const setting_names[] = {SETTINGS, NULL};
static const char *const client_names[] = {OPTIONS, "connect_timeout", "omit_peer", "source", NULL};
static const char *const server_names[] = {OPTIONS,           "backlog",     "ipv6_only",
                                           "max_connections", "spare_files", "mode",
                                           "proxy_protocol",  "reuseport",   NULL};

/* Seconds, as nanoseconds; false or 0: none. */
static int64_t check_timeout(lua_State *L, const char *key) {
    if (lua_isboolean(L, -1) && !lua_toboolean(L, -1))
        return 0;
    if (!lua_isnumber(L, -1) || !(lua_tonumber(L, -1) >= 0))
        luaL_error(L, "option '%s' must be a number of seconds, or false", key);
    return ln_check_seconds(L, lua_gettop(L));
}

/* What Linux takes: seconds of silence or between probes, and probes. */
enum { MOST_SECONDS = 32767, MOST_PROBES = 127 };

static int check_field(lua_State *L, const char *field, const char *label, int most) {
    int value = 0;
    if (lua_getfield(L, -1, field) != LUA_TNIL)
        value = (int)ln_check_count(L, label, 1, most);
    lua_pop(L, 1);
    return value;
}

/* `keepalive = false`, `= seconds` or `= {idle = …, interval = …, count = …}`. */
static void take_keepalive(lua_State *L, struct ln_stream_keepalive *k) {
    k->idle = k->interval = k->count = 0;
    if (lua_istable(L, -1)) {
        static const char *const names[] = {"count", "idle", "interval", NULL};
        ln_check_names(L, -1, names);
        k->idle = check_field(L, "idle", "keepalive.idle", MOST_SECONDS);
        k->interval = check_field(L, "interval", "keepalive.interval", MOST_SECONDS);
        k->count = check_field(L, "count", "keepalive.count", MOST_PROBES);
    } else if (!lua_isboolean(L, -1) || lua_toboolean(L, -1)) {
        k->idle = (int)ln_check_count(L, "keepalive", 1, MOST_SECONDS);
    }
}

/* How the kernel looks after a silent peer. False when the key is none of these. */
static bool take_care_setting(lua_State *L, const char *key, struct ln_conn_options *o) {
    if (strcmp(key, "idle_timeout") == 0)
        o->timeouts.idle = check_timeout(L, key);
    else if (strcmp(key, "read_timeout") == 0)
        o->timeouts.read = check_timeout(L, key);
    else if (strcmp(key, "write_timeout") == 0)
        o->timeouts.write = check_timeout(L, key);
    else if (strcmp(key, "keepalive") == 0)
        take_keepalive(L, &o->keepalive), o->sets_keepalive = true;
    else if (strcmp(key, "user_timeout") == 0)
        o->keepalive.user_timeout = check_timeout(L, key), o->sets_keepalive = true;
    else
        return false;
    return true;
}

/* Of an open connection, too: takes the one whose value is on top of the stack. False when the key
 * is none. */
static bool take_setting(lua_State *L, const char *key, struct ln_conn_options *o) {
    const lua_Integer max_size = 1LL << 40;
    if (strcmp(key, "low") == 0)
        o->limits.low = (size_t)ln_check_count(L, key, 1, max_size);
    else if (strcmp(key, "high") == 0)
        o->limits.high = (size_t)ln_check_count(L, key, 1, max_size);
    else if (strcmp(key, "cap") == 0)
        o->limits.cap = (size_t)ln_check_count(L, key, 1, max_size);
    else if (strcmp(key, "shared_cap") == 0)
        o->shared_cap = (size_t)ln_check_count(L, key, 0, max_size);
    else if (strcmp(key, "queue_replies") == 0)
        o->queue_replies = ln_check_boolean(L, key);
    else if (strcmp(key, "nodelay") == 0)
        o->nodelay = ln_check_boolean(L, key), o->sets_nodelay = true;
    else
        return take_care_setting(L, key, o) || ln_decoder_take_setting(L, key, &o->settings);
    return true;
}

/* A string: Lua has no octal numbers, and 0600 would be six hundred. */
static mode_t check_mode(lua_State *L, const char *key) {
    const char *text = lua_type(L, -1) == LUA_TSTRING ? lua_tostring(L, -1) : "";
    char *end = NULL;
    unsigned long mode = strtoul(text, &end, 8);
    if (strspn(text, "01234567") == 0 || *end != '\0' || mode == 0 || mode > 0777)
        luaL_error(L, "option '%s' must be a string of octal digits such as \"0600\"", key);
    return (mode_t)mode;
}

static bool take_option(lua_State *L, const char *key, enum ln_conn_side side, int list,
                        struct ln_conn_options *o) {
    if (side == LN_CLIENT && strcmp(key, "connect_timeout") == 0) {
        if (!lua_isnumber(L, -1) || !(lua_tonumber(L, -1) > 0))
            luaL_error(L, "option 'connect_timeout' must be a positive number of seconds");
        o->connect_timeout = ln_check_seconds(L, lua_gettop(L));
    } else if (side == LN_CLIENT && strcmp(key, "source") == 0) {
        if (lua_type(L, -1) != LUA_TSTRING)
            luaL_error(L, "option 'source' must be a local IP address, as a string");
        o->source = lua_tostring(L, -1);
    } else if (side == LN_CLIENT && strcmp(key, "omit_peer") == 0) {
        o->omits_peer = ln_check_boolean(L, key);
    } else if (side == LN_SERVER && strcmp(key, "backlog") == 0) {
        o->backlog = (int)ln_check_count(L, key, 1, 1 << 20);
    } else if (side == LN_SERVER && strcmp(key, "max_connections") == 0) {
        o->max_connections = (size_t)ln_check_count(L, key, 1, 1 << 24);
    } else if (side == LN_SERVER && strcmp(key, "spare_files") == 0) {
        o->spare_files = (int)ln_check_count(L, key, 1, 1 << 20);
    } else if (side == LN_SERVER && strcmp(key, "reuseport") == 0) {
        o->reuseport = ln_check_boolean(L, key);
    } else if (side == LN_SERVER && strcmp(key, "ipv6_only") == 0) {
        o->ipv6_only = ln_check_boolean(L, key);
    } else if (side == LN_SERVER && strcmp(key, "mode") == 0) {
        o->mode = check_mode(L, key);
    } else if (side == LN_SERVER && strcmp(key, "proxy_protocol") == 0) {
        ln_proxy_take_option(L, list, o);
    } else if (strcmp(key, "decoder") == 0) {
        ln_decoder_take_option(L, list, &o->decoder);
        o->decoder.protocol.is_client = side == LN_CLIENT;
    } else if (strcmp(key, "carries") == 0) {
        if (!ln_protocol_test(L))
            luaL_error(L, "option 'carries' must be a protocol");
        lua_pushvalue(L, -1);
        lua_rawseti(L, list, LN_PROTOCOL);
    } else if (strcmp(key, "tls") == 0) {
        ln_tls_take_option(L, side, list, o);
    } else if (strcmp(key, "names") == 0) {
        if (!ln_resp_names_test(L, -1))
            luaL_error(L, "option 'names' must be a result of resp.names");
        lua_pushvalue(L, -1);
        lua_rawseti(L, list, LN_NAMES);
    } else if (strcmp(key, "ahead") == 0) {
        if (!ln_look_ahead_test(L, -1))
            luaL_error(L, "option 'ahead' must be a result of store:rows");
        lua_pushvalue(L, -1);
        lua_rawseti(L, list, LN_AHEAD);
    } else {
        return take_setting(L, key, o);
    }
    return true;
}

/* Takes the callback whose value is on top of the stack into the list at index. */
static bool take_callback(lua_State *L, const char *key, int list) {
    for (int i = 1; i < LN_CALLBACKS; i++) {
        if (strcmp(key, callback_names[i]) != 0)
            continue;
        if (!ln_to_callback(L, -1))
            luaL_error(L, "option '%s' must be a function", key);
        lua_pushvalue(L, -1);
        lua_rawseti(L, list, i);
        return true;
    }
    return false;
}

void ln_conn_set_callback(lua_State *L, const char *name, int list) {
    if (!take_callback(L, name, list))
        luaL_error(L, "there is no callback '%s'", name);
}

static const char *check_key(lua_State *L) {
    if (lua_type(L, -2) != LUA_TSTRING)
        luaL_error(L, "options are named; found a %s as a key", luaL_typename(L, -2));
    return lua_tostring(L, -2);
}

static bool has_callback(lua_State *L, int list, enum ln_conn_callback which) {
    bool has = lua_rawgeti(L, list, which) == LUA_TFUNCTION;
    lua_pop(L, 1);
    return has;
}

static void check_receiver(lua_State *L, int list, bool decodes) {
    bool reads = has_callback(L, list, LN_ON_READ), takes = has_callback(L, list, LN_ON_MESSAGE);
    if (decodes && reads && !takes)
        ln_ignored(L, "on_read", "it is not called with a decoder; use on_message");
    else if (!decodes && takes && !reads)
        ln_ignored(L, "on_message", "it is not called without a decoder; use on_read");
}

static void check_dependencies(lua_State *L, int index) {
    static const struct {
        const char *option, *needs;
    } rules[] = {{"max_args", "decoder"},       {"max_bulk", "decoder"},
                 {"max_line", "decoder"},       {"max_message", "decoder"},
                 {"max_tables", "decoder"},     {"max_values", "decoder"},
                 {"on_bad_message", "decoder"}, {"on_long_message", "decoder"},
                 {"on_short_message", "names"}};
    int top = lua_gettop(L);
    for (size_t i = 0; i < sizeof rules / sizeof *rules; i++, lua_settop(L, top)) {
        lua_pushstring(L, rules[i].option);
        if (lua_rawget(L, index) == LUA_TNIL || !lua_toboolean(L, -1))
            continue;
        lua_pushstring(L, rules[i].needs);
        if (lua_rawget(L, index) == LUA_TNIL)
            ln_ignored(L, rules[i].option,
                       lua_pushfstring(L, "it would be ignored without `%s`", rules[i].needs));
    }
}

enum { SERVER_KEEPALIVE = 60 }; /* idle seconds before the first probe */

void ln_conn_check_options(lua_State *L, int index, enum ln_conn_side side,
                           struct ln_conn_options *o) {
    luaL_checktype(L, index, LUA_TTABLE);
    *o = (struct ln_conn_options){.limits = LN_STREAM_LIMITS_DEFAULT,
                                  .settings = LN_DECODER_SETTINGS_DEFAULT,
                                  .connect_timeout = 5 * LN_SECOND,
                                  .simulated = ln_process_of(L)->simulated,
                                  .backlog = 511};
    if (side == LN_SERVER) { /* a client that loses power or its network never closes */
        o->keepalive.idle = SERVER_KEEPALIVE;
        o->sets_keepalive = true;
    }
    lua_createtable(L, LN_DECODER, 0);
    int list = lua_gettop(L);
    for (int i = 1; i < LN_CALLBACKS; i++) {
        lua_pushboolean(L, 0);
        lua_rawseti(L, list, i);
    }
    for (lua_pushnil(L); lua_next(L, index) != 0; lua_pop(L, 1)) {
        const char *key = check_key(L);
        if (!take_callback(L, key, list) && !take_option(L, key, side, list, o))
            ln_unknown_option(L, key, side == LN_CLIENT ? client_names : server_names);
    }
    check_receiver(L, list, o->decoder.ops != NULL);
    check_dependencies(L, index);
}

void ln_conn_check_settings(lua_State *L, int index, struct ln_conn_options *o) {
    for (lua_pushnil(L); lua_next(L, index) != 0; lua_pop(L, 1)) {
        const char *key = check_key(L);
        if (!take_setting(L, key, o))
            ln_unknown_option(L, key, setting_names);
    }
}
