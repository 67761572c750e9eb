/* lunode.posix: the system calls that Lua's os library lacks. They block and are not simulated, so
 * they are for commands and for the start of a process. Types in lunode.meta.lua. */
#include "posix.h"

#include "common.h"
#include "whole_file.h"

#include <dirent.h>
#include <errno.h>
#include <fcntl.h>
#include <limits.h>
#include <pwd.h>
#include <signal.h>
#include <spawn.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/stat.h>
#include <sys/wait.h>
#include <unistd.h>

#define DIRECTORY_TYPE "lunode.posix.directory"

/* The kernel would silently cut a string at its first NUL byte. */
static const char *check_text(lua_State *L, int index) {
    size_t len = 0;
    const char *text = luaL_checklstring(L, index, &len);
    luaL_argcheck(L, strlen(text) == len, index, "must not contain a NUL byte");
    return text;
}

static int status_of(int result) {
    return result < 0 ? -errno : LN_OK;
}

/* Pushes true, or nil, a message that names the first argument, and the code. */
static int push_status(lua_State *L, int status) {
    if (status == LN_OK) {
        lua_pushboolean(L, 1);
        return 1;
    }
    const char *subject = lua_tostring(L, 1);
    lua_pushnil(L);
    lua_pushfstring(L, "%s: %s", subject, ln_status_text(status));
    lua_pushstring(L, ln_status_name(status));
    return 3;
}

/* ---- files */

static const char *kind_of(mode_t mode) {
    switch (mode & S_IFMT) {
    case S_IFREG:
        return "file";
    case S_IFDIR:
        return "directory";
    case S_IFLNK:
        return "link";
    default:
        return "special";
    }
}

static int push_stat(lua_State *L, int flags) {
    struct stat st;
    if (fstatat(AT_FDCWD, check_text(L, 1), &st, flags) != 0)
        return push_status(L, -errno);
    lua_newtable(L);
    ln_set_string(L, "kind", kind_of(st.st_mode));
    ln_set_integer(L, "mode", st.st_mode & ALLPERMS);
    ln_set_integer(L, "uid", st.st_uid);
    ln_set_integer(L, "gid", st.st_gid);
    return 1;
}

static int call_stat(lua_State *L) {
    return push_stat(L, 0);
}

static int call_lstat(lua_State *L) {
    return push_stat(L, AT_SYMLINK_NOFOLLOW);
}

static int call_realpath(lua_State *L) {
    char resolved[PATH_MAX];
    if (!realpath(check_text(L, 1), resolved))
        return push_status(L, -errno);
    lua_pushstring(L, resolved);
    return 1;
}

static int call_readlink(lua_State *L) {
    char target[PATH_MAX];
    ssize_t len = readlink(check_text(L, 1), target, sizeof target);
    if (len < 0)
        return push_status(L, -errno);
    lua_pushlstring(L, target, (size_t)len);
    return 1;
}

static int call_chmod(lua_State *L) {
    return push_status(L, status_of(chmod(check_text(L, 1), (mode_t)luaL_checkinteger(L, 2))));
}

static int call_symlink(lua_State *L) {
    return push_status(L, status_of(symlink(check_text(L, 1), check_text(L, 2))));
}

static int call_sync(lua_State *L) {
    int fd = open(check_text(L, 1), O_RDONLY | O_CLOEXEC | O_NONBLOCK);
    if (fd < 0)
        return push_status(L, -errno);
    int rc = status_of(fsync(fd));
    (void)close(fd);
    return push_status(L, rc);
}

static int call_replace(lua_State *L) {
    size_t len = 0;
    const char *data = luaL_checklstring(L, 2, &len);
    mode_t mode = (mode_t)luaL_optinteger(L, 3, LN_WHOLE_FILE_KEEP_MODE);
    return push_status(L, ln_whole_file_write(check_text(L, 1), data, len, mode));
}

/* ---- directories */

static int call_mkdir(lua_State *L) {
    mode_t mode = (mode_t)luaL_optinteger(L, 2, ACCESSPERMS);
    return push_status(L, status_of(mkdir(check_text(L, 1), mode)));
}

static int call_mkdtemp(lua_State *L) {
    char path[PATH_MAX];
    if (snprintf(path, sizeof path, "%sXXXXXX", check_text(L, 1)) >= PATH_MAX)
        return push_status(L, -ENAMETOOLONG);
    if (!mkdtemp(path))
        return push_status(L, -errno);
    lua_pushstring(L, path);
    return 1;
}

/* Skips "." and "..". After NULL, errno is 0 unless reading failed. */
static const char *next_name(DIR *dir) {
    for (;;) {
        errno = 0;
        const struct dirent *entry = readdir(dir);
        if (!entry)
            return NULL;
        if (strcmp(entry->d_name, ".") != 0 && strcmp(entry->d_name, "..") != 0)
            return entry->d_name;
    }
}

static int close_directory(lua_State *L) {
    DIR **box = luaL_checkudata(L, 1, DIRECTORY_TYPE);
    if (*box)
        (void)closedir(*box);
    *box = NULL;
    return 0;
}

static int call_readdir(lua_State *L) {
    const char *path = check_text(L, 1);
    DIR **box = lua_newuserdatauv(L, sizeof(DIR *), 0);
    *box = NULL;
    luaL_setmetatable(L, DIRECTORY_TYPE);
    lua_toclose(L, -1);
    *box = opendir(path);
    if (!*box)
        return push_status(L, -errno);
    lua_newtable(L);
    lua_Integer count = 0;
    for (const char *name = next_name(*box); name; name = next_name(*box)) {
        lua_pushstring(L, name);
        lua_rawseti(L, -2, ++count);
    }
    return errno == 0 ? 1 : push_status(L, -errno);
}

/* ---- trees. They are walked by descriptor, because root works in directories of other users, who
 * could replace a part of a path with a link meanwhile. */

typedef int (*visit_fn)(int parent, const char *name, const void *arg);

/* Visits all entries of a directory, and returns the first failure. Other files have no entries. */
static int visit_entries(int parent, const char *name, visit_fn visit, const void *arg) {
    int fd = openat(parent, name, O_RDONLY | O_DIRECTORY | O_NOFOLLOW | O_CLOEXEC);
    if (fd < 0)
        return errno == ENOTDIR ? LN_OK : -errno;
    DIR *dir = fdopendir(fd);
    if (!dir) {
        int error = errno;
        (void)close(fd);
        return -error;
    }
    int rc = LN_OK;
    for (const char *entry = next_name(dir); entry; entry = next_name(dir)) {
        int visited = visit(fd, entry, arg);
        if (rc == LN_OK)
            rc = visited;
    }
    if (rc == LN_OK)
        rc = -errno;
    (void)closedir(dir);
    return rc;
}

static int remove_tree(int parent, const char *name, const void *arg) {
    if (unlinkat(parent, name, 0) == 0 || errno == ENOENT)
        return LN_OK;
    if (errno != EISDIR)
        return -errno;
    (void)fchmodat(parent, name, S_IRWXU, AT_SYMLINK_NOFOLLOW); /* it may be read-only */
    int rc = visit_entries(parent, name, remove_tree, arg);
    return rc == LN_OK ? status_of(unlinkat(parent, name, AT_REMOVEDIR)) : rc;
}

static int call_remove_tree(lua_State *L) {
    return push_status(L, remove_tree(AT_FDCWD, check_text(L, 1), NULL));
}

struct owner {
    uid_t uid;
    gid_t gid;
};

static int chown_tree(int parent, const char *name, const void *arg) {
    const struct owner *owner = arg;
    int rc = visit_entries(parent, name, chown_tree, owner);
    if (fchownat(parent, name, owner->uid, owner->gid, AT_SYMLINK_NOFOLLOW) != 0)
        return -errno;
    return rc;
}

static int call_chown_tree(lua_State *L) {
    struct owner owner = {(uid_t)luaL_checkinteger(L, 2), (gid_t)luaL_checkinteger(L, 3)};
    return push_status(L, chown_tree(AT_FDCWD, check_text(L, 1), &owner));
}

/* ---- users and processes */

static int call_geteuid(lua_State *L) {
    lua_pushinteger(L, geteuid());
    return 1;
}

static int call_user_name(lua_State *L) {
    lua_Integer uid = luaL_checkinteger(L, 1);
    const struct passwd *user = getpwuid((uid_t)uid);
    if (user)
        lua_pushstring(L, user->pw_name);
    else
        lua_pushfstring(L, "%I", uid);
    return 1;
}

static int call_setenv(lua_State *L) {
    return push_status(L, status_of(setenv(check_text(L, 1), check_text(L, 2), 1)));
}

int ln_spawn(const struct ln_child *child, pid_t *pid) {
    posix_spawnattr_t attributes;
    sigset_t none, all;
    sigemptyset(&none);
    sigfillset(&all);
    int unit = child->own_session ? POSIX_SPAWN_SETSID : POSIX_SPAWN_SETPGROUP;
    (void)posix_spawnattr_init(&attributes);
    (void)posix_spawnattr_setflags(&attributes,
                                   (short)(unit | POSIX_SPAWN_SETSIGDEF | POSIX_SPAWN_SETSIGMASK));
    (void)posix_spawnattr_setsigdefault(&attributes, &all);
    (void)posix_spawnattr_setsigmask(&attributes, &none);

    posix_spawn_file_actions_t actions;
    (void)posix_spawn_file_actions_init(&actions);
    int rc = 0;
    if (child->dir_fd != AT_FDCWD)
        rc = posix_spawn_file_actions_addfchdir_np(&actions, child->dir_fd);
    for (int i = 0; i < LN_STREAMS && rc == 0; i++)
        rc = posix_spawn_file_actions_adddup2(&actions, child->streams[i], i);
    if (rc == 0 && child->only_streams)
        rc = posix_spawn_file_actions_addclosefrom_np(&actions, LN_STREAMS);
    if (rc == 0)
        rc = posix_spawnp(pid, child->program, &actions, &attributes, child->words, child->env);
    (void)posix_spawn_file_actions_destroy(&actions);
    (void)posix_spawnattr_destroy(&attributes);
    return -rc;
}

static int call_spawn(lua_State *L) {
    int count = lua_gettop(L);
    if (count <= LN_STREAMS)
        return luaL_argerror(L, LN_STREAMS + 1, "a program expected");
    char **args = lua_newuserdatauv(L, ((size_t)count + 1) * sizeof *args, 0);
    for (int i = 0; i < count; i++)
        args[i] = (char *)(uintptr_t)check_text(L, i + 1);
    args[count] = NULL;

    int streams[LN_STREAMS], opened = 0, rc = LN_OK;
    for (; opened < LN_STREAMS; opened++) {
        int flags = opened == STDIN_FILENO ? O_RDONLY : O_WRONLY | O_CREAT | O_TRUNC;
        streams[opened] = open(args[opened], flags | O_CLOEXEC, DEFFILEMODE);
        if (streams[opened] < 0) {
            rc = -errno;
            break;
        }
    }
    struct ln_child child = {
        .program = args[LN_STREAMS],
        .words = args + LN_STREAMS,
        .env = environ,
        .streams = streams,
        .dir_fd = AT_FDCWD,
        .own_session = true,
    };
    pid_t pid = 0;
    if (opened == LN_STREAMS)
        rc = ln_spawn(&child, &pid);
    while (opened > 0)
        (void)close(streams[--opened]);
    if (rc != LN_OK)
        return ln_push_failure(L, rc, NULL);
    lua_pushinteger(L, pid);
    return 1;
}

/* 0 and -1 would name our own group and every process. */
static pid_t check_pid(lua_State *L) {
    lua_Integer pid = luaL_checkinteger(L, 1);
    luaL_argcheck(L, (pid > 0 || pid < -1) && pid == (pid_t)pid, 1, "a process id expected");
    return (pid_t)pid;
}

static int call_wait(lua_State *L) {
    int status = 0;
    while (waitpid(check_pid(L), &status, 0) < 0)
        if (errno != EINTR)
            return push_status(L, -errno);
    lua_pushinteger(L, WIFEXITED(status) ? WEXITSTATUS(status) : 128 + WTERMSIG(status));
    return 1;
}

static int call_kill(lua_State *L) {
    const char *name = check_text(L, 2);
    for (int signum = 1; signum < NSIG; signum++) {
        const char *known = sigabbrev_np(signum);
        if (known && strcmp(known, name) == 0)
            return push_status(L, status_of(kill(check_pid(L), signum)));
    }
    return luaL_argerror(L, 2, "a signal such as \"TERM\" expected");
}

static const luaL_Reg functions[] = {
    {"stat", call_stat},
    {"lstat", call_lstat},
    {"realpath", call_realpath},
    {"readlink", call_readlink},
    {"chmod", call_chmod},
    {"symlink", call_symlink},
    {"sync", call_sync},
    {"replace", call_replace},
    {"mkdir", call_mkdir},
    {"mkdtemp", call_mkdtemp},
    {"readdir", call_readdir},
    {"remove_tree", call_remove_tree},
    {"chown_tree", call_chown_tree},
    {"geteuid", call_geteuid},
    {"user_name", call_user_name},
    {"setenv", call_setenv},
    {"spawn", call_spawn},
    {"wait", call_wait},
    {"kill", call_kill},
    {NULL, NULL},
};

int luaopen_lunode_posix(lua_State *L) {
    static const luaL_Reg no_methods[] = {{NULL, NULL}};
    ln_new_type(L, DIRECTORY_TYPE, no_methods, close_directory);
    luaL_newlib(L, functions);
    return 1;
}
