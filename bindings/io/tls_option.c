/* TLS as scripts ask for it: a table of files and demands. Types in lunode.meta.lua. */
#include "tls_option.h"

#include "common.h"
#include "conn.h"

#include <stdlib.h>
#include <string.h>
#include <sys/stat.h>

#define CONTEXT_TYPE "lunode.tls"

/* The address of this is the key of the contexts in the registry: a table from what a context was
 * made of to its box, as long as somebody has it. Clients that connect often read no file twice. */
static const char contexts_key = 0;

/* The registry key of the contexts that were created last. The table above is weak, and a client
 * between two connections holds no reference; parsing the system's authorities again takes tens of
 * milliseconds. */
static const char recent_key = 0;
enum { RECENT_CONTEXTS = 8 };

struct context_box {
    struct ln_tls *tls; /* NULL: closed */
};

static int context_gc(lua_State *L) {
    struct context_box *box = luaL_checkudata(L, 1, CONTEXT_TYPE);
    if (box->tls)
        ln_tls_close(box->tls);
    box->tls = NULL;
    return 0;
}

static void push_contexts(lua_State *L) {
    if (lua_rawgetp(L, LUA_REGISTRYINDEX, &contexts_key) == LUA_TTABLE)
        return;
    lua_pop(L, 1);
    ln_new_weak_table(L, &contexts_key);
    lua_rawgetp(L, LUA_REGISTRYINDEX, &contexts_key);
    lua_createtable(L, RECENT_CONTEXTS, 0);
    lua_rawsetp(L, LUA_REGISTRYINDEX, &recent_key);
    ln_new_type(L, CONTEXT_TYPE, (const luaL_Reg[]){{NULL, NULL}}, context_gc);
}

/* A field that is a string or nil; the table keeps it. */
static const char *check_text(lua_State *L, int table, const char *field) {
    int type = lua_getfield(L, table, field);
    if (type != LUA_TNIL && type != LUA_TSTRING)
        luaL_error(L, "option 'tls.%s' must be a string", field);
    const char *text = lua_tostring(L, -1);
    lua_pop(L, 1);
    return text;
}

static enum ln_tls_verify check_verify(lua_State *L, int table, enum ln_conn_side side,
                                       const char *ca) {
    enum ln_tls_verify verify = side == LN_CLIENT || ca ? LN_TLS_REQUIRED : LN_TLS_TRUST_ALL;
    int type = lua_getfield(L, table, "verify");
    if (type == LUA_TBOOLEAN)
        verify = lua_toboolean(L, -1) ? LN_TLS_REQUIRED : LN_TLS_TRUST_ALL;
    else if (side == LN_SERVER && type == LUA_TSTRING &&
             strcmp(lua_tostring(L, -1), "optional") == 0)
        verify = LN_TLS_OPTIONAL;
    else if (side == LN_CLIENT && type == LUA_TSTRING && strcmp(lua_tostring(L, -1), "chain") == 0)
        verify = LN_TLS_CHAIN;
    else if (type != LUA_TNIL)
        luaL_error(L, "option 'tls.verify' must be %s",
                   side == LN_CLIENT ? "true, false or \"chain\"" : "true, false or \"optional\"");
    lua_pop(L, 1);
    return verify;
}

enum { ALPN_BYTES = 1024 };

/* The protocols of the list `alpn`, as they go over the wire. */
static unsigned check_alpn(lua_State *L, int table, uint8_t wire[ALPN_BYTES]) {
    unsigned used = 0;
    if (lua_getfield(L, table, "alpn") != LUA_TNIL)
        luaL_argexpected(L, lua_istable(L, -1), table, "list of protocols as tls.alpn");
    for (lua_Integer i = 1; lua_istable(L, -1) && lua_rawgeti(L, -1, i) != LUA_TNIL; i++) {
        size_t len = 0;
        const char *name = lua_type(L, -1) == LUA_TSTRING ? lua_tolstring(L, -1, &len) : "";
        if (len == 0 || len > 255 || used + 1 + len > ALPN_BYTES)
            luaL_error(L,
                       "option 'tls.alpn' must be a list of protocols: strings of 1 to 255 bytes, "
                       "%d altogether",
                       ALPN_BYTES);
        wire[used] = (uint8_t)len;
        memcpy(wire + used + 1, name, len);
        used += 1 + (unsigned)len;
        lua_pop(L, 1);
    }
    return used;
}

static void check_options(lua_State *L, int table, enum ln_conn_side side, uint8_t *alpn,
                          struct ln_tls_options *o) {
    static const char *const names[] = {"alpn",  "ca",          "cert",   "key", "loaded",
                                        "plain", "server_name", "verify", NULL};
    ln_check_names(L, table, names);
    *o = (struct ln_tls_options){.server = side == LN_SERVER,
                                 .cert = check_text(L, table, "cert"),
                                 .key = check_text(L, table, "key"),
                                 .ca = check_text(L, table, "ca"),
                                 .alpn = alpn};
    o->verify = check_verify(L, table, side, o->ca);
    o->plain = o->server && lua_getfield(L, table, "plain") != LUA_TNIL && lua_toboolean(L, -1);
    o->alpn_len = check_alpn(L, table, alpn);
    if (o->server && !o->cert)
        luaL_error(L, "option 'tls' of a server needs a certificate: cert, the path of a PEM file");
}

/* A file by its path and its state: one that was written anew is another one. */
static void add_file(luaL_Buffer *b, const char *path) {
    struct stat st = {0};
    if (path &&
        stat(path, &st) == 0) /* `cp -p` preserves the modification time, but not this one */
        luaL_addlstring(b, (const char *)&st.st_ctim, sizeof st.st_ctim);
    luaL_addlstring(b, (const char *)&st.st_size, sizeof st.st_size);
    luaL_addlstring(b, (const char *)&st.st_ino, sizeof st.st_ino);
    luaL_addstring(b, path ? path : "");
    luaL_addchar(b, '\0');
}

/* A path that changes when the system's authorities do. */
static const char *system_authorities(void) {
    const char *file = getenv("SSL_CERT_FILE");
    return file ? file : "/etc/ssl/certs";
}

/* Pushes what the context is known by. */
static void push_key(lua_State *L, const struct ln_tls_options *o) {
    luaL_Buffer b;
    luaL_buffinit(L, &b);
    luaL_addchar(&b, o->server ? 's' : 'c');
    luaL_addchar(&b, (char)('0' + o->verify + (o->plain ? 4 : 0) + (o->simulated ? 8 : 0)));
    add_file(&b, o->cert);
    add_file(&b, o->key);
    add_file(&b, o->ca);
    add_file(&b, o->ca || o->verify == LN_TLS_TRUST_ALL ? NULL : system_authorities());
    luaL_addlstring(&b, (const char *)o->alpn, o->alpn_len);
    luaL_pushresult(&b);
}

/* Keeps the box on top of the stack alive, and releases the oldest one. */
static void keep_recent(lua_State *L) {
    lua_rawgetp(L, LUA_REGISTRYINDEX, &recent_key);
    for (int i = RECENT_CONTEXTS; i > 1; i--) {
        lua_rawgeti(L, -1, i - 1);
        lua_rawseti(L, -2, i);
    }
    lua_pushvalue(L, -2);
    lua_rawseti(L, -2, 1);
    lua_pop(L, 1);
}

/* Pushes the box of a context. */
static struct ln_tls *push_context(lua_State *L, const struct ln_tls_options *o) {
    push_contexts(L);
    push_key(L, o);
    lua_pushvalue(L, -1);
    if (lua_rawget(L, -3) == LUA_TNIL) {
        struct ln_detail detail = {{0}};
        struct context_box *box = lua_newuserdatauv(L, sizeof *box, 0);
        box->tls = NULL;
        luaL_setmetatable(L, CONTEXT_TYPE);
        int rc = ln_tls_open(o, &detail, &box->tls);
        if (rc != LN_OK)
            luaL_error(L, "%s", detail.text[0] ? detail.text : ln_status_text(rc));
        keep_recent(L);
        lua_replace(L, -2);   /* contexts, key, box */
        lua_pushvalue(L, -1); /* contexts, key, box, box */
        lua_insert(L, -3);    /* contexts, box, key, box */
        lua_rawset(L, -4);    /* contexts, box */
    } else {
        lua_remove(L, -2);
    }
    lua_remove(L, -2);
    return ((struct context_box *)lua_touserdata(L, -1))->tls;
}

/* Pushes the box in the field `loaded`. Without that field it pushes nothing and returns NULL. */
static struct ln_tls *push_loaded(lua_State *L, int table, enum ln_conn_side side) {
    if (lua_getfield(L, table, "loaded") == LUA_TNIL) {
        lua_pop(L, 1);
        return NULL;
    }
    const struct context_box *box = luaL_testudata(L, -1, CONTEXT_TYPE);
    if (box && box->tls && side == LN_CLIENT)
        return box->tls;
    luaL_error(L, "option 'tls.loaded' is for clients, and must come from tcp_client.load_tls");
    return NULL;
}

int ln_tls_load(lua_State *L) {
    uint8_t alpn[ALPN_BYTES];
    struct ln_tls_options o;
    struct ln_tls_certificate certificate;
    luaL_checktype(L, 1, LUA_TTABLE);
    check_options(L, 1, LN_CLIENT, alpn, &o);
    o.simulated = ln_process_of(L)->simulated;
    if (!ln_tls_certificate(push_context(L, &o), &certificate))
        return 1;
    lua_createtable(L, 0, 3);
    lua_pushinteger(L, certificate.not_before);
    lua_setfield(L, -2, "not_before");
    lua_pushinteger(L, certificate.not_after);
    lua_setfield(L, -2, "not_after");
    if (certificate.untrusted)
        ln_set_string(L, "untrusted", certificate.untrusted);
    return 2;
}

void ln_tls_take_option(lua_State *L, enum ln_conn_side side, int list,
                        struct ln_conn_options *options) {
    uint8_t alpn[ALPN_BYTES];
    struct ln_tls_options o;
    if (lua_isboolean(L, -1) && (side == LN_CLIENT || !lua_toboolean(L, -1))) {
        if (!lua_toboolean(L, -1))
            return;
        lua_newtable(L);
    } else if (lua_istable(L, -1)) {
        lua_pushvalue(L, -1);
    } else {
        luaL_error(L, "option 'tls' must be a table of cert, key, ca, verify, server_name, alpn");
    }
    int table = lua_gettop(L);
    check_options(L, table, side, alpn, &o);
    o.simulated = options->simulated;
    options->verifies = o.verify != LN_TLS_TRUST_ALL;
    options->server_name = check_text(L, table, "server_name");
    lua_getfield(L, table, "server_name"); /* kept, as the table may not be */
    lua_rawseti(L, list, LN_TLS_NAME);
    options->tls = push_loaded(L, table, side);
    if (!options->tls)
        options->tls = push_context(L, &o);
    lua_rawseti(L, list, LN_TLS);
    lua_settop(L, table - 1);
}

struct ln_tls_session *ln_tls_new_session(const struct ln_conn_options *o, const char *host) {
    const char *name = !host || o->server_name || ln_addr_is_unix(host) ? o->server_name : host;
    return ln_tls_session_new(o->tls, host && name && name[0] ? name : NULL);
}

int ln_push_peer_certificate(lua_State *L, const struct ln_tls_session *session) {
    luaL_Buffer b;
    size_t size = session ? ln_tls_peer_certificate(session, NULL) : 0;
    if (size == 0)
        return 0;
    uint8_t *der = (uint8_t *)luaL_buffinitsize(L, &b, size);
    luaL_pushresultsize(&b, ln_tls_peer_certificate(session, der));
    return 1;
}

int ln_push_tls(lua_State *L, const struct ln_tls_session *session) {
    struct ln_tls_info info;
    if (!session)
        return 0;
    ln_tls_info(session, &info);
    lua_createtable(L, 0, 4);
    ln_set_string(L, "version", info.version);
    ln_set_string(L, "cipher", info.cipher);
    if (info.peer[0])
        ln_set_string(L, "peer", info.peer);
    if (info.alpn_len > 0) {
        lua_pushlstring(L, (const char *)info.alpn, info.alpn_len);
        lua_setfield(L, -2, "alpn");
    }
    return 1;
}
