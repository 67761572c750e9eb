/* lunode.supervisor: what a service manager or a monitor learns of this process: its log, its open
 * files, and its state by the protocol of sd_notify(3). Types in lunode.meta.lua. */
#include "supervisor.h"

#include "common.h"
#include "error_stream.h"
#include "loop.h"
#include "loop_module.h"
#include "lua_loop.h"

#include <dirent.h>
#include <errno.h>
#include <fcntl.h>
#include <signal.h>
#include <stddef.h>
#include <stdint.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/socket.h>
#include <sys/un.h>
#include <unistd.h>

static int send_to(const char *path, const char *text, size_t len) {
    struct sockaddr_un to = {.sun_family = AF_UNIX};
    size_t size = strlen(path);
    if (size >= sizeof to.sun_path)
        return LN_EUNIX_LONG;
    memcpy(to.sun_path, path, size);
    if (path[0] == '@') /* an abstract name */
        to.sun_path[0] = '\0';
    int fd = socket(AF_UNIX, SOCK_DGRAM | SOCK_CLOEXEC | SOCK_NONBLOCK, 0);
    if (fd < 0)
        return -errno;
    socklen_t to_size = (socklen_t)(offsetof(struct sockaddr_un, sun_path) + size);
    int rc = sendto(fd, text, len, MSG_NOSIGNAL, (struct sockaddr *)&to, to_size) < 0 ? -errno : 0;
    (void)close(fd);
    return rc;
}

static int supervisor_notify(lua_State *L) {
    size_t len = 0;
    const char *text = luaL_checklstring(L, 1, &len), *path = getenv("NOTIFY_SOCKET");
    int rc = path && path[0] ? send_to(path, text, len) : LN_OK;
    if (rc != LN_OK)
        return ln_push_failure(L, rc, NULL);
    lua_pushboolean(L, path && path[0]);
    return 1;
}

static int supervisor_log(lua_State *L) {
    size_t len = 0;
    const char *text = luaL_checklstring(L, 1, &len);
    ln_error_stream_write(text, len);
    return 0;
}

static int supervisor_use_json(lua_State *L) {
    ln_error_stream_set_json(lua_toboolean(L, 1));
    return 0;
}

static int supervisor_log_errors_with(lua_State *L) {
    lua_settop(L, 1);
    lua_setfield(L, LUA_REGISTRYINDEX, LN_ERROR_LOGGER);
    return 0;
}

static int supervisor_set_urgent(lua_State *L) {
    (void)L;
    ln_error_stream_set_urgent();
    return 0;
}

static volatile sig_atomic_t survives_closed_output;

bool ln_supervisor_survives_closed_output(void) {
    return survives_closed_output;
}

static int supervisor_survive_closed_output(lua_State *L) {
    (void)L;
    survives_closed_output = true;
    return 0;
}

static int supervisor_dropped(lua_State *L) {
    lua_pushinteger(L, (lua_Integer)ln_error_stream_dropped());
    return 1;
}

static int supervisor_open_files(lua_State *L) {
    DIR *dir = opendir("/proc/self/fd");
    lua_Integer count = -1; /* without the directory's own descriptor */
    if (!dir)
        return 0;
    for (const struct dirent *entry = readdir(dir); entry; entry = readdir(dir))
        count += entry->d_name[0] != '.';
    (void)closedir(dir);
    lua_pushinteger(L, count);
    return 1;
}

static int supervisor_activity(lua_State *L) {
    const struct ln_loop *loop = ln_lua_loop(L);
    lua_pushboolean(L, ln_loop_has_work(loop));
    lua_pushboolean(L, ln_loop_has_timers(loop));
    return 2;
}

/* Pushes the words of the command line, each of which ends in a NUL byte. */
static const char *push_command_line(lua_State *L, size_t *len) {
    luaL_Buffer words;
    luaL_buffinit(L, &words);
    ssize_t n = 0;
    do {
        char *space = luaL_prepbuffer(&words); /* it may raise, so no descriptor is open */
        int fd = open("/proc/self/cmdline", O_RDONLY | O_CLOEXEC);
        n = fd < 0 ? -1 : pread(fd, space, LUAL_BUFFERSIZE, (off_t)luaL_bufflen(&words));
        if (fd >= 0)
            (void)close(fd);
        luaL_addsize(&words, n > 0 ? (size_t)n : 0);
    } while (n > 0);
    luaL_pushresult(&words);
    return n < 0 ? NULL : lua_tolstring(L, -1, len);
}

/* It runs this very binary. An installation may have put another version at its path, and all
 * members can restart at once, which must not upgrade them. */
static int supervisor_restart(lua_State *L) {
    size_t len = 0;
    const char *line = push_command_line(L, &len);
    if (!line)
        return ln_push_failure(L, -errno, NULL);

    char **words = lua_newuserdatauv(L, (len + 1) * sizeof *words, 0);
    size_t count = 0;
    for (size_t at = 0; at < len; at += strlen(line + at) + 1)
        words[count++] = (char *)(uintptr_t)(line + at);
    words[count] = NULL;

    (void)fflush(NULL);
    ln_error_stream_flush();
    /* Libraries open files, and lock them, without O_CLOEXEC. */
    DIR *dir = opendir("/proc/self/fd");
    for (const struct dirent *entry = dir ? readdir(dir) : NULL; entry; entry = readdir(dir)) {
        int fd = (int)strtol(entry->d_name, NULL, 10);
        if (fd > STDERR_FILENO)
            (void)fcntl(fd, F_SETFD, FD_CLOEXEC);
    }
    if (dir)
        (void)closedir(dir);
    (void)execv("/proc/self/exe", words);
    return ln_push_failure(L, -errno, NULL);
}

static const luaL_Reg functions[] = {
    {"notify", supervisor_notify},
    {"log", supervisor_log},
    {"use_json", supervisor_use_json},
    {"log_errors_with", supervisor_log_errors_with},
    {"activity", supervisor_activity},
    {"dropped", supervisor_dropped},
    {"hide_signal", ln_hide_signal},
    {"open_files", supervisor_open_files},
    {"set_urgent", supervisor_set_urgent},
    {"survive_closed_output", supervisor_survive_closed_output},
    {"restart", supervisor_restart},
    {NULL, NULL},
};

int luaopen_lunode_supervisor(lua_State *L) {
    luaL_newlib(L, functions);
    return 1;
}
