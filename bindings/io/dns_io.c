/* lunode.dns_io: name lookups, and the resolver of each process. Types in lunode.meta.lua. */
#include "dns_io.h"
#include "conn.h"

#include <errno.h>

#define RESOLVER_TYPE "lunode.resolver"
#define LOOKUP_TYPE   "lunode.lookup"

/* A process has one, in its user value LN_RESOLVER. */
struct resolver_box {
    struct ln_resolver *resolver; /* NULL: the state is closing */
};

static int resolver_gc(lua_State *L) {
    struct resolver_box *box = luaL_checkudata(L, 1, RESOLVER_TYPE);
    if (box->resolver)
        ln_resolver_close(box->resolver);
    box->resolver = NULL;
    return 0;
}

void ln_open_resolver(lua_State *L, struct ln_process *p) {
    if (lua_getiuservalue(L, -1, LN_RESOLVER) == LUA_TNIL) {
        struct resolver_box *box = ln_new_state(L, sizeof *box, 0, RESOLVER_TYPE, resolver_gc);
        int rc = ln_resolver_open(p->loop, &box->resolver);
        if (rc != LN_OK)
            luaL_error(L, "cannot create the resolver: %s", ln_status_text(rc));
        lua_setiuservalue(L, -3, LN_RESOLVER);
    }
    lua_pop(L, 1);
}

struct ln_resolver *ln_check_resolver(lua_State *L, const char *action) {
    lua_getiuservalue(L, lua_upvalueindex(1), LN_RESOLVER);
    const struct resolver_box *box = lua_touserdata(L, -1);
    lua_pop(L, 1);
    if (!box->resolver) /* a finalizer that runs after ours */
        luaL_error(L, "cannot %s: the Lua state is closing", action);
    return box->resolver;
}

/* ---- lookups */

/* Pinned while it is active. Its user value is the callback. */
struct lookup_box {
    struct ln_lookup lookup;
    struct ln_process *process;
    int ref;
};

struct answer {
    struct lookup_box *box;
    int status, count;
    const struct ln_addr *addrs;
};

static int push_answer(lua_State *L, const struct answer *answer) {
    if (answer->status != LN_OK)
        return ln_push_failure(L, answer->status, NULL);
    lua_createtable(L, answer->count, 0);
    for (int i = 0; i < answer->count; i++) {
        char host[LN_ADDR_TEXT] = "";
        uint16_t port = 0;
        (void)ln_addr_format(&answer->addrs[i], host, sizeof host, &port);
        lua_pushstring(L, host);
        lua_rawseti(L, -2, i + 1);
    }
    return 1;
}

static int deliver_answer(lua_State *L) {
    const struct answer *answer = lua_touserdata(L, 1);
    struct lookup_box *box = answer->box;
    ln_process_push_pinned(L, box->process, box->ref);
    ln_process_unpin(L, box->process, &box->ref);
    lua_getiuservalue(L, -1, 1);
    lua_call(L, push_answer(L, answer), 0);
    return 0;
}

static void on_answer(struct ln_lookup *lookup, int status, const struct ln_addr *addrs,
                      int count) {
    struct lookup_box *box = LN_OWNER(struct lookup_box, lookup, lookup);
    struct answer answer = {.box = box, .status = status, .count = count, .addrs = addrs};
    if (status != -ECANCELED) /* the resolver closes only in its finalizer */
        (void)ln_process_call(box->process, deliver_answer, &answer, 0);
}

static int lookup_close(lua_State *L) {
    struct lookup_box *box = luaL_checkudata(L, 1, LOOKUP_TYPE);
    ln_lookup_cancel(&box->lookup);
    if (box->ref != LUA_NOREF)
        ln_process_unpin(L, box->process, &box->ref);
    return 0;
}

/* The results for a lookup that has ended without a callback. */
static int answer_now(lua_State *L, int status, const struct ln_addr *addrs, int count) {
    lua_pushnil(L);
    return 1 + push_answer(L, &(struct answer){.status = status, .count = count, .addrs = addrs});
}

static int dns_lookup(lua_State *L) {
    struct ln_addr addrs[LN_ADDR_MAX];
    const char *name = ln_check_host(L, 1);
    int64_t timeout = ln_check_seconds(L, 2);
    ln_check_callback(L, 3);
    struct ln_process *p = ln_process_of(L);
    struct ln_resolver *resolver = ln_check_resolver(L, "look up a name");
    int count = ln_addr_is_unix(name) ? LN_ENOTFOUND : ln_addr_parse(name, 0, addrs);
    if (count != 0)
        return answer_now(L, count < 0 ? count : LN_OK, addrs, count);

    struct lookup_box *box = ln_process_new_box(L, p, sizeof *box, 1);
    *box = (struct lookup_box){.process = p, .ref = LUA_NOREF};
    luaL_setmetatable(L, LOOKUP_TYPE);
    lua_pushvalue(L, 3);
    lua_setiuservalue(L, -2, 1);
    box->ref = ln_process_pin(L, p, -1);
    int rc = ln_resolver_lookup_all(resolver, &box->lookup, name, 0, timeout, on_answer);
    if (rc == LN_OK)
        return 1;
    ln_process_unpin(L, p, &box->ref);
    return answer_now(L, rc, NULL, 0);
}

static const luaL_Reg functions[] = {{"lookup", dns_lookup}, {NULL, NULL}};
static const luaL_Reg lookup_methods[] = {{"close", lookup_close}, {NULL, NULL}};

int luaopen_lunode_dns_io(lua_State *L) {
    ln_open_resolver(L, ln_process_open(L));
    ln_new_type(L, LOOKUP_TYPE, lookup_methods, lookup_close);
    ln_finalize_lazily(L, LOOKUP_TYPE);
    ln_process_module(L, functions);
    return 1;
}
