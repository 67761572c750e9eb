/* lunode.file_io: reads and writes files off the loop. Types in lunode.meta.lua. */
#include "file_io.h"

#include "blocking.h"
#include "folder.h"
#include "whole_file.h"

#include <errno.h>
#include <fcntl.h>
#include <limits.h>
#include <stdlib.h>
#include <string.h>
#include <sys/uio.h>
#include <unistd.h>

enum operation { READ, WRITE, APPEND, OPEN, OPEN_INSIDE, READ_AT, CACHE };

struct job {
    struct ln_blocking base;
    enum operation operation;
    mode_t mode;
    size_t max;            /* after CACHE, the bytes that are cached */
    int fd;                /* the result of OPEN, or the file of READ_AT and CACHE */
    bool has_fd;           /* the job owns fd */
    off_t offset;          /* where those read; after OPEN, the size of the file */
    struct stat status;    /* after OPEN_INSIDE */
    bool is_local;         /* likewise */
    struct ln_buffer data; /* for OPEN_INSIDE, the folder's path */
    int rc;
    char path[];
};

static int run_open(struct job *job) {
    job->fd = ln_whole_file_open(job->path, &job->offset);
    job->has_fd = job->fd >= 0;
    return job->has_fd ? LN_OK : job->fd;
}

static int run_open_inside(struct job *job) {
    job->fd = ln_folder_open(ln_buffer_data(&job->data), job->path, &job->status);
    job->has_fd = job->fd >= 0;
    job->is_local = job->has_fd && ln_folder_is_local(job->fd);
    return job->has_fd ? LN_OK : job->fd;
}

static void run_job(struct ln_work *work) {
    struct job *job = (struct job *)work;
    const char *data = ln_buffer_data(&job->data);
    size_t len = ln_buffer_len(&job->data);
    switch (job->operation) {
    case READ:
        job->rc = ln_whole_file_read(job->path, job->max, &job->data);
        break;
    case WRITE:
        job->rc = ln_whole_file_write(job->path, data, len, job->mode);
        break;
    case APPEND:
        job->rc = ln_whole_file_append(job->path, data, len, job->mode);
        break;
    case OPEN:
        job->rc = run_open(job);
        break;
    case OPEN_INSIDE:
        job->rc = run_open_inside(job);
        break;
    case READ_AT:
        if (job->has_fd)
            job->rc = ln_whole_file_read_at(job->fd, job->offset, job->max, &job->data);
        break;
    case CACHE:
        job->max = job->has_fd ? ln_whole_file_cache(job->fd, job->offset, job->max) : 0;
        break;
    }
}

static void free_job(struct ln_work *work) {
    struct job *job = (struct job *)work;
    if (job->has_fd)
        (void)close(job->fd);
    ln_buffer_free(&job->data);
    free(job);
}

static int push_failure(lua_State *L, struct job *job) {
    struct ln_detail detail;
    ln_detail_set(&detail, job->rc, "%s: %s", job->path,
                  job->rc == -EMSGSIZE ? "the file is too long" : ln_status_text(job->rc));
    return ln_push_failure(L, job->rc, &detail);
}

static int *push_closed_handle(lua_State *L) {
    int *handle = lua_newuserdatauv(L, sizeof *handle, 0);
    *handle = -1;
    luaL_setmetatable(L, LN_FILE_HANDLE_TYPE);
    return handle;
}

/* Pushes the size, the version and the time of the last modification. The version is the inode's
 * change time, because copies and reproducible builds give different contents the same mtime. */
static int push_status(lua_State *L, const struct stat *st) {
    lua_pushinteger(L, st->st_size);
    lua_Unsigned seconds = (lua_Unsigned)st->st_ctim.tv_sec;
    lua_pushinteger(L, (lua_Integer)(seconds * 1000000000 + (lua_Unsigned)st->st_ctim.tv_nsec));
    lua_pushinteger(L, st->st_mtim.tv_sec);
    return 3;
}

/* Pushes the handle, which takes the job's descriptor, and what is known of the file. */
static int push_handle(lua_State *L, struct job *job) {
    int *handle = push_closed_handle(L);
    *handle = job->fd;
    job->has_fd = false;
    if (job->operation == OPEN) {
        lua_pushinteger(L, job->offset);
        return 2;
    }
    int count = push_status(L, &job->status);
    lua_pushboolean(L, job->is_local);
    return count + 2;
}

static int push_results(lua_State *L, struct ln_blocking *base) {
    struct job *job = (struct job *)base;
    if (job->rc != LN_OK)
        return push_failure(L, job);
    if (job->operation == OPEN || job->operation == OPEN_INSIDE)
        return push_handle(L, job);
    if (job->operation == WRITE || job->operation == APPEND)
        lua_pushboolean(L, 1);
    else if (job->operation == CACHE)
        lua_pushinteger(L, (lua_Integer)job->max);
    else
        lua_pushlstring(L, ln_buffer_data(&job->data), ln_buffer_len(&job->data));
    return 1;
}

/* REQUIRES: the arguments are checked, path at 1, and the callback is on top of the stack. */
static int submit(lua_State *L, struct job given, const char *data, size_t len) {
    size_t path_len = 0;
    const char *path = lua_tolstring(L, 1, &path_len);
    int callback = ln_blocking_prepare(L);
    struct job *job = malloc(sizeof *job + path_len + 1);
    if (job) {
        *job = given;
        job->base =
            (struct ln_blocking){.work = {.run = run_job, .drop = free_job}, .push = push_results};
        memcpy(job->path, path, path_len + 1);
    }
    if (job && (job->operation == READ_AT || job->operation == CACHE)) {
        /* The handle may be closed while the job runs. */
        job->fd = fcntl(given.fd, F_DUPFD_CLOEXEC, 0);
        job->has_fd = job->fd >= 0;
        job->rc = job->has_fd ? LN_OK : -errno;
    }
    if (job && ln_buffer_append(&job->data, data, len) != LN_OK) {
        free_job(&job->base.work);
        job = NULL;
    }
    return ln_blocking_submit(L, callback, (struct ln_blocking *)job);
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

static int push_protected(lua_State *L) {
    return push_results(L, lua_touserdata(L, 1));
}

static int file_read_now(lua_State *L) {
    if (*luaL_checkstring(L, 1) != '\0') /* an option may be empty, which names no file */
        check_path(L);
    lua_Integer max = luaL_checkinteger(L, 2);
    luaL_argcheck(L, max > 0, 2, "a positive number of bytes expected");
    size_t size = lua_rawlen(L, 1) + 1;
    struct job *job = lua_newuserdatauv(L, sizeof *job + size, 0);
    *job = (struct job){.max = (size_t)max};
    memcpy(job->path, lua_tostring(L, 1), size);
    int top = lua_gettop(L);
    lua_pushcfunction(L, push_protected); /* the buffer is freed even if Lua runs out of memory */
    lua_pushvalue(L, top);
    run_job(&job->base.work);
    int rc = lua_pcall(L, 1, LUA_MULTRET, 0);
    ln_buffer_free(&job->data);
    return rc == LUA_OK ? lua_gettop(L) - top : lua_error(L);
}

static int file_resolve(lua_State *L) {
    char resolved[PATH_MAX];
    check_path(L);
    const char *path = lua_tostring(L, 1);
    lua_pushstring(L, realpath(path, resolved) ? resolved : path);
    return 1;
}

static int submit_output(lua_State *L, enum operation operation) {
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
    return submit(L, (struct job){.operation = operation, .mode = mode}, data, len);
}

static int file_write(lua_State *L) {
    return submit_output(L, WRITE);
}

static int file_append(lua_State *L) {
    return submit_output(L, APPEND);
}

static int file_open(lua_State *L) {
    check_path(L);
    luaL_checktype(L, 2, LUA_TFUNCTION);
    lua_settop(L, 2);
    return submit(L, (struct job){.operation = OPEN}, "", 0);
}

static int file_open_inside(lua_State *L) {
    size_t len = 0;
    check_path(L);
    const char *dir = luaL_checklstring(L, 2, &len);
    luaL_checktype(L, 3, LUA_TFUNCTION);
    lua_settop(L, 3);
    return submit(L, (struct job){.operation = OPEN_INSIDE}, dir, len + 1);
}

static int file_open_cached(lua_State *L) {
    struct stat st;
    check_path(L);
    int *handle = push_closed_handle(L);
    int fd = ln_folder_open_cached(lua_tostring(L, 1), &st);
    if (fd < 0)
        return 0;
    *handle = fd;
    return 1 + push_status(L, &st);
}

/* This takes a fraction of the time of a job. Errors and the end of the file are left to a job. */
static int file_read_cached(lua_State *L) {
    const int *handle = luaL_checkudata(L, 1, LN_FILE_HANDLE_TYPE);
    lua_Integer offset = luaL_checkinteger(L, 2);
    lua_Integer max = luaL_checkinteger(L, 3);
    luaL_argcheck(L, max > 0, 3, "a positive number of bytes expected");
    luaL_Buffer buffer;
    struct iovec space = {luaL_buffinitsize(L, &buffer, (size_t)max), (size_t)max};
    ssize_t count = preadv2(*handle, &space, 1, offset, RWF_NOWAIT);
    luaL_pushresultsize(&buffer, count > 0 ? (size_t)count : 0);
    return count > 0;
}

static int submit_part(lua_State *L, enum operation operation) {
    check_path(L);
    const int *handle = luaL_checkudata(L, 2, LN_FILE_HANDLE_TYPE);
    lua_Integer offset = luaL_checkinteger(L, 3);
    lua_Integer max = luaL_checkinteger(L, 4);
    luaL_argcheck(L, max > 0, 4, "a positive number of bytes expected");
    luaL_checktype(L, 5, LUA_TFUNCTION);
    lua_settop(L, 5);
    return submit(
        L,
        (struct job){.operation = operation, .fd = *handle, .offset = offset, .max = (size_t)max},
        "", 0);
}

static int file_read_at(lua_State *L) {
    return submit_part(L, READ_AT);
}

static int file_cache(lua_State *L) {
    return submit_part(L, CACHE);
}

static int handle_close(lua_State *L) {
    int *handle = luaL_checkudata(L, 1, LN_FILE_HANDLE_TYPE);
    if (*handle >= 0)
        (void)close(*handle);
    *handle = -1;
    return 0;
}

static const luaL_Reg handle_methods[] = {{"close", handle_close}, {NULL, NULL}};

static const luaL_Reg functions[] = {{"read", file_read},
                                     {"read_now", file_read_now},
                                     {"resolve", file_resolve},
                                     {"write", file_write},
                                     {"append", file_append},
                                     {"open", file_open},
                                     {"open_inside", file_open_inside},
                                     {"open_cached", file_open_cached},
                                     {"read_cached", file_read_cached},
                                     {"read_at", file_read_at},
                                     {"cache", file_cache},
                                     {NULL, NULL}};

int luaopen_lunode_file_io(lua_State *L) {
    ln_new_type(L, LN_FILE_HANDLE_TYPE, handle_methods, handle_close);
    ln_blocking_module(L, functions);
    return 1;
}
