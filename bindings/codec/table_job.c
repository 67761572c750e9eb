/* lunode.table_walk: lists and encodes the tables of a replicated state. Types are in
 * lunode.meta.lua. */
#include "table_job.h"

#include <string.h>

enum { REPORTED = 16 }; /* fields; less than the shortest slice of a simulation */

void *ln_table_job_new(lua_State *L, size_t size, ln_table_step_fn *first) {
    luaL_checktype(L, LN_JOB_STATE, LUA_TTABLE);
    luaL_checktype(L, LN_JOB_SPEND, LUA_TFUNCTION);
    luaL_checktype(L, LN_JOB_PAIRS, LUA_TFUNCTION);
    const struct ln_msgpack_types *types = ln_msgpack_push_types(L);
    lua_settop(L, LN_JOB_PAIRS);
    struct ln_table_job *job = memset(lua_newuserdatauv(L, size, 0), 0, size);
    job->step = first;
    job->types = types;
    job->has_own_order = !lua_iscfunction(L, LN_JOB_PAIRS);
    return job;
}

static int resume(lua_State *L, int status, lua_KContext context) {
    (void)status;
    struct ln_table_job *job = lua_touserdata(L, LN_JOB_SELF);
    while (job->step) {
        job->step(L, job);
        if (job->work >= REPORTED || !job->step) {
            lua_pushvalue(L, LN_JOB_SPEND);
            lua_pushinteger(L, (lua_Integer)job->work);
            job->work = 0;
            lua_callk(L, 1, 0, context, resume);
        }
    }
    return job->results;
}

int ln_table_job_run(lua_State *L) {
    return resume(L, LUA_OK, 0);
}

void ln_traversal_begin(lua_State *L, const struct ln_table_job *job) {
    if (job->has_own_order) {
        lua_pushvalue(L, LN_JOB_PAIRS);
        lua_pushvalue(L, -2);
        lua_call(L, 1, 1);
    } else {
        lua_pushnil(L);
    }
    lua_pushnil(L);
}

bool ln_traversal_next(lua_State *L, const struct ln_table_job *job) {
    if (!job->has_own_order) {
        if (lua_next(L, -LN_TRAVERSAL) != 0)
            return true;
        lua_pop(L, 1);
        return false;
    }
    lua_pushvalue(L, -2);
    lua_pushvalue(L, -LN_TRAVERSAL - 1);
    lua_rotate(L, -3, 2); /* iterator(table, key) */
    lua_call(L, 2, 2);
    if (!lua_isnil(L, -2))
        return true;
    lua_pop(L, 3);
    return false;
}

int luaopen_lunode_table_walk(lua_State *L) {
    static const luaL_Reg functions[] = {
        {"list", ln_table_list}, {"encode", ln_table_encode}, {NULL, NULL}};
    luaL_newlib(L, functions);
    return 1;
}
