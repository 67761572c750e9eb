/* store:track: which rows of a range have changed. */
#include "store_methods.h"

#define TRACKER_TYPE "lunode.tracker"

struct tracker_box {
    struct ln_tracker *tracker; /* NULL: closed */
};

static struct ln_tracker *check_tracker(lua_State *L) {
    const struct tracker_box *box = luaL_checkudata(L, 1, TRACKER_TYPE);
    if (!box->tracker)
        luaL_error(L, "tracker is closed");
    return box->tracker;
}

static int tracker_next(lua_State *L) {
    struct ln_change change;
    struct ln_detail detail;
    int rc = ln_tracker_next(check_tracker(L), &detail, &change);
    if (rc == LN_EOF) {
        lua_pushnil(L);
        return 1;
    }
    if (rc != LN_OK)
        return ln_push_failure(L, rc, &detail);
    lua_pushlstring(L, change.key, change.klen);
    if (!change.to)
        return 1;
    lua_pushlstring(L, change.to, change.to_len);
    return 2;
}

static int tracker_count(lua_State *L) {
    lua_pushinteger(L, (lua_Integer)ln_tracker_count(check_tracker(L)));
    return 1;
}

static int tracker_close(lua_State *L) {
    struct tracker_box *box = luaL_checkudata(L, 1, TRACKER_TYPE);
    if (box->tracker)
        ln_tracker_close(box->tracker);
    box->tracker = NULL;
    return 0;
}

static const luaL_Reg tracker_methods[] = {
    {"next", tracker_next},
    {"count", tracker_count},
    {"close", tracker_close},
    {NULL, NULL},
};

int ln_store_track_new(lua_State *L) {
    struct ln_store *store = ln_check_store(L);
    size_t from_len, to_len;
    const char *from = luaL_checklstring(L, 2, &from_len);
    const char *to = luaL_checklstring(L, 3, &to_len);
    lua_Integer limit = luaL_optinteger(L, 4, 16 << 20);
    luaL_argcheck(L, limit >= 0, 4, "a number of bytes expected");
    struct ln_detail detail;
    ln_new_type(L, TRACKER_TYPE, tracker_methods, tracker_close);
    struct tracker_box *box = lua_newuserdatauv(L, sizeof *box, 0);
    box->tracker = NULL;
    luaL_setmetatable(L, TRACKER_TYPE);
    int rc =
        ln_store_track(store, from, from_len, to, to_len, (size_t)limit, &detail, &box->tracker);
    return rc == LN_OK ? 1 : ln_push_failure(L, rc, &detail);
}
