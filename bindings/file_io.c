/* lunode.file_io: files as a whole, off the loop. Types in lunode.meta.lua. */
#include "lua_loop.h"
#include "whole_file.h"
#include "worker.h"

#include <errno.h>
#include <stdlib.h>
#include <string.h>

#define POOL_TYPE "lunode.file_io.pool"

/* One thread, so that operations run in the order of the calls. Ordering them by path would not be
 * enough, because different paths can name the same file. */
enum { THREADS = 1 };

/* What every function has as its upvalue: the threads, once there was something for them. */
struct pool {
    struct ln_worker *worker;
};

/* It owns copies of all, as a thread may be at it when the state has gone. */
struct job {
    struct ln_work work; /* first */
    lua_State *main;
    int callback; /* in the registry */
    bool writes;
    mode_t mode;
    size_t max;
    struct ln_buffer data;
    int rc;
    char path[];
};

static void run_job(struct ln_work *work) {
    struct job *job = (struct job *)work;
    if (job->writes)
        job->rc = ln_whole_file_write(job->path,
                                      ln_buffer_len(&job->data) ? ln_buffer_data(&job->data) : "",
                                      ln_buffer_len(&job->data), job->mode);
    else
        job->rc = ln_whole_file_read(job->path, job->max, &job->data);
}

static void free_job(struct ln_work *work) {
    struct job *job = (struct job *)work;
    ln_buffer_free(&job->data);
    free(job);
}

static int push_failure(lua_State *L, struct job *job) {
    struct ln_detail detail;
    ln_detail_set(&detail, job->rc, "%s: %s", job->path,
                  job->rc == -EMSGSIZE ? "the file is too long" : ln_status_text(job->rc));
    return ln_push_failure(L, job->rc, &detail);
}

/* Calls the callback with what has come of it. */
static int tell(lua_State *L) {
    struct job *job = lua_touserdata(L, 1);
    int results = 1;
    lua_rawgeti(L, LUA_REGISTRYINDEX, job->callback);
    if (job->rc != LN_OK)
        results = push_failure(L, job);
    else if (job->writes)
        lua_pushboolean(L, 1);
    else
        lua_pushlstring(L, ln_buffer_len(&job->data) ? ln_buffer_data(&job->data) : "",
                        ln_buffer_len(&job->data));
    lua_call(L, results, 0);
    return 0;
}

static void end_job(struct ln_work *work) {
    struct job *job = (struct job *)work;
    (void)ln_protect(job->main, tell, job, 0);
    luaL_unref(job->main, LUA_REGISTRYINDEX, job->callback);
    free_job(work);
}

static struct ln_worker *get_worker(lua_State *L) {
    struct pool *pool = lua_touserdata(L, lua_upvalueindex(1));
    struct ln_worker_options options = {.threads = THREADS};
    if (!pool->worker && ln_worker_open(ln_lua_loop(L), &options, &pool->worker) != LN_OK)
        luaL_error(L, "%s", ln_status_text(-ENOMEM));
    return pool->worker;
}

/* REQUIRES: the arguments are checked, path at 1, and the callback is on top of the stack. */
static int submit(lua_State *L, struct job given, const char *data, size_t len) {
    struct ln_worker *worker = get_worker(L);
    size_t path_len = 0;
    const char *path = lua_tolstring(L, 1, &path_len);
    int callback = luaL_ref(L, LUA_REGISTRYINDEX);
    struct job *job = malloc(sizeof *job + path_len + 1);
    int rc = job ? LN_OK : -ENOMEM;
    if (job) {
        *job = given;
        job->main = ln_lua_main(L);
        job->callback = callback;
        job->work = (struct ln_work){.run = run_job, .done = end_job, .drop = free_job};
        memcpy(job->path, path, path_len + 1);
        rc = ln_buffer_append(&job->data, data, len);
    }
    if (rc == LN_OK)
        rc = ln_worker_submit(worker, &job->work);
    if (rc == LN_OK)
        return 0;
    if (job)
        free_job(&job->work);
    luaL_unref(L, LUA_REGISTRYINDEX, callback);
    return luaL_error(L, "%s",
                      rc == -ENOBUFS ? "too many file operations are queued (1000)"
                                     : ln_status_text(rc));
}

static void check_path(lua_State *L) {
    size_t len = 0;
    const char *path = luaL_checklstring(L, 1, &len);
    luaL_argcheck(L, len > 0 && strlen(path) == len, 1, "a file path expected");
}

static int file_read(lua_State *L) {
    check_path(L);
    lua_Integer max = luaL_checkinteger(L, 2);
    luaL_argcheck(L, max > 0, 2, "a positive number of bytes expected");
    luaL_checktype(L, 3, LUA_TFUNCTION);
    lua_settop(L, 3);
    return submit(L, (struct job){.max = (size_t)max}, "", 0);
}

static int file_write(lua_State *L) {
    size_t len = 0;
    check_path(L);
    const char *data = luaL_checklstring(L, 2, &len);
    mode_t mode = LN_WHOLE_FILE_KEEP_MODE;
    if (!lua_isnil(L, 3)) {
        lua_Integer given = luaL_checkinteger(L, 3);
        luaL_argcheck(L, given >= 0 && given <= 0777, 3, "an octal mode such as 0600 expected");
        mode = (mode_t)given;
    }
    luaL_checktype(L, 4, LUA_TFUNCTION);
    lua_settop(L, 4);
    return submit(L, (struct job){.writes = true, .mode = mode}, data, len);
}

static int pool_gc(lua_State *L) {
    struct pool *pool = lua_touserdata(L, 1);
    if (pool->worker)
        ln_worker_close(pool->worker);
    pool->worker = NULL;
    return 0;
}

static const luaL_Reg functions[] = {{"read", file_read}, {"write", file_write}, {NULL, NULL}};

int luaopen_lunode_file_io(lua_State *L) {
    (void)ln_lua_loop(L); /* made before the threads, it is closed after them */
    luaL_newlibtable(L, functions);
    struct pool *pool = lua_newuserdatauv(L, sizeof *pool, 0);
    pool->worker = NULL;
    if (luaL_newmetatable(L, POOL_TYPE)) {
        lua_pushcfunction(L, pool_gc);
        lua_setfield(L, -2, "__gc");
    }
    lua_setmetatable(L, -2);
    luaL_setfuncs(L, functions, 1);
    return 1;
}
