/* lunode.barrier: holds back all TCP and UDP output of the process. Types in lunode.meta.lua. */
#include "lua_process.h"
#include "tcp_stream.h"

#define LAST_TYPE "barrier.job" /* without "lunode.", so that loop.handles does not list it */

struct last_box {
    struct ln_job job;
    struct ln_process *process;
    int ref;
};

static int call_last(lua_State *L) {
    struct last_box *box = lua_touserdata(L, 1);
    ln_process_push_pinned(L, box->process, box->ref);
    ln_process_unpin(L, box->process, &box->ref);
    lua_getiuservalue(L, -1, 1);
    lua_call(L, 0, 0);
    return 0;
}

static void on_last(struct ln_job *job) {
    struct last_box *box = (struct last_box *)job;
    ln_process_call(box->process, call_last, box, 0);
}

static int barrier_after_iteration(lua_State *L) {
    ln_check_callback(L, 1);
    struct ln_process *p = ln_process_of(L);
    struct last_box *box = ln_process_new_box(L, p, sizeof *box, 1);
    *box = (struct last_box){.process = p, .ref = LUA_NOREF};
    luaL_setmetatable(L, LAST_TYPE);
    lua_pushvalue(L, 1);
    lua_setiuservalue(L, -2, 1);
    box->ref = ln_process_pin(L, p, -1);
    ln_loop_last(p->loop, &box->job, on_last);
    return 0;
}

static int last_close(lua_State *L) {
    ln_job_cancel(luaL_checkudata(L, 1, LAST_TYPE));
    return 0;
}

static int barrier_hold(lua_State *L) {
    struct ln_gate *barrier = &ln_process_of(L)->barrier;
    ln_gate_hold(barrier, barrier->mark + 1);
    lua_pushinteger(L, (lua_Integer)barrier->mark);
    return 1;
}

static int barrier_release(lua_State *L) {
    struct ln_process *p = ln_process_of(L);
    uint64_t mark = (uint64_t)luaL_checkinteger(L, 1);
    luaL_argcheck(L, mark <= p->barrier.mark, 1, "a result of hold expected");
    ln_stream_release_barrier(&p->barrier, mark);
    ln_process_release_datagrams(p);
    return 0;
}

static int barrier_is_holding(lua_State *L) {
    lua_pushboolean(L, ln_gate_is_closed(&ln_process_of(L)->barrier));
    return 1;
}

static int barrier_next_handler(lua_State *L) {
    ln_process_of(L)->handlers++;
    return 0;
}

static int barrier_note_uncaught(lua_State *L) {
    ln_note_uncaught(L, 1);
    return 0;
}

int luaopen_lunode_barrier(lua_State *L) {
    static const luaL_Reg functions[] = {{"after_iteration", barrier_after_iteration},
                                         {"hold", barrier_hold},
                                         {"is_holding", barrier_is_holding},
                                         {"next_handler", barrier_next_handler},
                                         {"note_uncaught", barrier_note_uncaught},
                                         {"release", barrier_release},
                                         {NULL, NULL}};
    static const luaL_Reg no_methods[] = {{NULL, NULL}};
    (void)ln_process_open(L);
    ln_new_type(L, LAST_TYPE, no_methods, last_close);
    ln_finalize_lazily(L, LAST_TYPE);
    ln_process_module(L, functions);
    return 1;
}
