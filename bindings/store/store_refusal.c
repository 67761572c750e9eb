#include "store_refusal.h"

#include "store_box.h"
#include "store_error.h"
#include "store_guard.h"

#include <errno.h>

/* It calls Lua, so it is used only while the disk is full. */
static struct ln_handler running_handler(lua_State *L, const struct store_box *box) {
    int top = lua_gettop(L);
    struct ln_handler handler = {.number = ln_store_process(L, box)->handlers + 1};
    lua_getglobal(L, "require"); /* in a simulation, that of the running node */
    lua_pushliteral(L, "lunode.task.scheduler");
    if (lua_pcall(L, 1, 1, 0) == LUA_OK) {
        lua_getfield(L, -1, "current");
        lua_call(L, 0, 1);
        handler.task = lua_topointer(L, -1);
    }
    lua_settop(L, top);
    return handler;
}

static bool follows_write(lua_State *L, const struct store_box *box) {
    if (!ln_store_is_refusing(box->store) || !ln_store_is_in_batch(box->store))
        return false;
    struct ln_handler running = running_handler(L, box), writer = box->refusals.writer;
    return running.number == writer.number && running.task == writer.task;
}

static void exit_torn(lua_State *L, struct store_box *box) {
    luaL_traceback(L, L,
                   "exiting, because the disk is full and a handler's writes would be stored only "
                   "in part; free some space, or make them in one store:transaction, and catch "
                   "its error with pcall",
                   1);
    ln_store_exit(L, box, lua_tostring(L, -1));
    luaL_error(L, "store is closed");
}

int ln_refusal_raise(lua_State *L, struct store_box *box, const char *code, const char *message) {
    struct ln_refusals *r = &box->refusals;
    if (r->follows_write && !r->can_undo)
        exit_torn(L, box);
    r->must_undo |= r->follows_write;
    return ln_store_raise_refusal(L, code, message);
}

void ln_refusal_admit(lua_State *L, struct store_box *box, size_t bytes) {
    struct ln_refusals *r = &box->refusals;
    struct ln_detail detail;
    r->follows_write = follows_write(L, box);
    int rc = ln_store_admit(box->store, bytes, r->follows_write, &detail);
    if (rc == -ENOSPC || rc == -EDQUOT)
        ln_refusal_raise(L, box, ln_status_name(rc), detail.text);
    else if (rc != LN_OK)
        ln_store_raise(L, ln_status_name(rc), detail.text);
    else if (ln_store_is_refusing(box->store) && !r->follows_write)
        r->writer = running_handler(L, box);
}

void ln_refusal_begin(lua_State *L, struct store_box *box) {
    ln_refusal_keep(L, box);
    box->refusals.can_undo = !follows_write(L, box);
}

void ln_refusal_rollback(struct ln_refusals *r) {
    if (r->can_undo)
        *r = (struct ln_refusals){.can_undo = true};
}

void ln_refusal_keep(lua_State *L, struct store_box *box) {
    if (box->refusals.must_undo && box->store)
        exit_torn(L, box);
    box->refusals.can_undo = false;
}

int ln_refusal_uncaught(lua_State *L) {
    ln_store_exit(L, lua_touserdata(L, 1),
                  lua_pushfstring(L,
                                  "exiting, because the script has not caught this error: %s. To "
                                  "keep running on a full disk, catch it with pcall, and change "
                                  "state in memory only after the write",
                                  lua_tostring(L, 2)));
    return 0;
}
