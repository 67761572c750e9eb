/* Finds the stack of a callback that holds the loop, while it still runs.
 *
 * A thread checks whether the loop is still in the same callback. Only then does it send a signal,
 * whose handler sets a hook, which reports the stack to Lua. Code inside a C function never reaches
 * the hook. Its Lua stack does not change either, so the handler reads it and writes the line. */
#include "stall.h"

#include "clock.h"
#include "lua_loop.h"
#include "meter.h"
#include "probe.h"
#include "system.h"

#include <errno.h>
#include <fcntl.h>
#include <pthread.h>
#include <semaphore.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/syscall.h>
#include <unistd.h>

enum { /* milliseconds */
       TICK = 25,
       FIRST = 100,
       REPEAT = 60000,
       IN_C = 900,           /* without a hook event */
       AFTER_SIGNAL = 10000, /* in which a long callback can end, for a graceful shutdown */
       MAX_BLOCKED = 50000,  /* more, in blocking calls; systemd kills after 90 s in all */
       AFTER_SECOND = 2000,  /* with a second signal; the watchdog aborts a reload before that */
};
enum { MILLISECOND = 1000000, MAX_LEVELS = 40, STACK_BYTES = 600 };

_Thread_local struct ln_running ln_running;

/* One Lua state of a process is watched. */
static struct {
    atomic_int pid; /* 0: none is */
    lua_State *main;
    struct ln_running *running;
    pthread_t loop_thread, thread;
    clockid_t clock;
    char syscall_path[64];
    sem_t stop;
    bool is_json, may_exit, exits;
    atomic_int held, next, due_at; /* milliseconds into the stall */
    atomic_bool must_exit;
} watch;

/* ---- in the loop's thread */

/* Writes the innermost frame and those of scripts. Returns whether there is one of a script. */
static bool format_stack(lua_State *L, char text[STACK_BYTES]) {
    bool has_script = false;
    lua_Debug ar;
    size_t at = 0;
    for (int level = 0; level < MAX_LEVELS && at < STACK_BYTES && lua_getstack(L, level, &ar);
         level++) {
        (void)lua_getinfo(L, "Sln", &ar);
        bool is_script = ln_probe_is_script(ar.source);
        has_script = has_script || is_script;
        if (ar.currentline > 0 && (is_script || at == 0))
            at += (size_t)snprintf(text + at, STACK_BYTES - at, "%s%s:%d%s%s", at ? " < " : "",
                                   ar.short_src, ar.currentline, ar.name ? " in " : "",
                                   ar.name ? ar.name : "");
    }
    return has_script;
}

/* Returns whether the process must exit. lunode's own long steps end, so a shutdown awaits them. */
static bool schedule_next(bool has_script) {
    int held = watch.held;
    watch.next = held < REPEAT / 10 ? held * 10 : held + REPEAT;
    return atomic_exchange(&watch.must_exit, false) && has_script;
}

static int push_report(lua_State *L) {
    lua_State *stalled = lua_touserdata(L, 1);
    char stack[STACK_BYTES] = "";
    bool has_script = stalled && format_stack(stalled, stack);
    watch.exits = stalled && schedule_next(has_script);
    lua_pushstring(L, !stalled ? "ended" : watch.exits ? "exiting" : "running");
    lua_pushinteger(L, watch.held);
    lua_pushstring(L, stack);
    lua_pushboolean(L, has_script);
    return 4;
}

void ln_stall_report(lua_State *L) {
    if (ln_meter) /* its limits will end the call, and then the shutdown is graceful */
        watch.must_exit = false;
    if (ln_probe_notify(L, &watch, push_report, L))
        ln_running.is_due = false;
    if (watch.exits) /* as in a crash: a part of a callback's writes must not be stored */
        _exit(EXIT_FAILURE);
}

void ln_stall_end(lua_State *L) {
    ln_running.is_due = false;
    ln_running.stalled = 0;
    (void)ln_probe_notify(L, &watch, push_report, NULL);
}

static void report_from_handler(lua_State *L, bool has_hook) {
    char stack[STACK_BYTES] = "an unknown line", line[STACK_BYTES + 200];
    /* A finalizer runs without hooks, so its stack may be changing. */
    bool is_readable = has_hook && lua_gc(L, LUA_GCISRUNNING) >= 0;
    bool has_script = !is_readable || format_stack(L, stack);
    bool exits = schedule_next(has_script);
    for (char *c = stack; *c; c++)
        if (*c == '"' || *c == '\\' || (unsigned char)*c < ' ')
            *c = '?';
    int length = snprintf(
        line, sizeof line, "%sthe loop has been blocked for %d ms in a C function at %s%s%s\n",
        watch.is_json ? "{\"level\":\"warn\",\"message\":\"" : "lunode: ", watch.held, stack,
        exits ? "; exiting because it delays the shutdown" : "", watch.is_json ? "\"}" : "");
    if (has_script)
        (void)!write(STDERR_FILENO, line, (size_t)length);
    if (exits)
        _exit(EXIT_FAILURE);
}

static void on_signal(int signum) {
    (void)signum;
    if (ln_running.callback % 2 == 0 || ln_running.callback != ln_running.stalled ||
        (watch.held < watch.next && !watch.must_exit))
        return; /* it has come late */
    int saved = errno;
    lua_State *L = ln_running.thread ? ln_running.thread : watch.main;
    bool has_hook = ln_probe_interrupt(L);
    if (!ln_running.is_due) {
        watch.due_at = watch.held;
        ln_running.is_due = true;
    } else if (watch.held - watch.due_at >= IN_C) {
        report_from_handler(L, has_hook);
    }
    errno = saved;
}

/* ---- in the watching thread */

/* The system call in which the loop's thread waits, or -1. */
static long blocking_call(void) {
    char text[16] = "", *end = text;
    int fd = open(watch.syscall_path, O_RDONLY | O_CLOEXEC);
    if (fd >= 0) {
        (void)!read(fd, text, sizeof text - 1);
        (void)close(fd);
    }
    long number = strtol(text, &end, 10);
    return end == text ? -1 : number;
}

/* A signal would make other calls, such as poll and nanosleep, fail with EINTR. */
static bool is_restartable(long call) {
    static const long calls[] = {-1,          SYS_wait4, SYS_waitid, SYS_openat,   SYS_read,
                                 SYS_pread64, SYS_flock, SYS_fsync,  SYS_fdatasync};
    for (size_t i = 0; i < sizeof calls / sizeof *calls; i++)
        if (calls[i] == call)
            return true;
    return false;
}

/* Uses a real-time signal that has no other handler. A C module can install one at any time.
 * Programs count from either end of the range, so the search starts in the middle. */
static void interrupt_loop(void) {
    struct sigaction action = {.sa_handler = on_signal, .sa_flags = SA_RESTART}, found;
    sigfillset(&action.sa_mask);
    for (int signum = (SIGRTMIN + SIGRTMAX) / 2; signum >= SIGRTMIN; signum--)
        if (sigaction(signum, NULL, &found) == 0 &&
            (found.sa_handler == SIG_DFL || found.sa_handler == on_signal)) {
            (void)sigaction(signum, &action, NULL);
            (void)pthread_kill(watch.loop_thread, signum);
            return;
        }
}

static bool await_tick(void) {
    int64_t due = ln_clock_nanoseconds(CLOCK_MONOTONIC) + (int64_t)TICK * MILLISECOND;
    struct timespec at = {.tv_sec = due / LN_SECOND, .tv_nsec = due % LN_SECOND};
    return sem_clockwait(&watch.stop, CLOCK_MONOTONIC, &at) != 0;
}

/* Counts processor time and blocking calls. A callback is not to blame for a busy machine. Only
 * AFTER_SIGNAL is real time, as is the timeout of whoever stops the process. Blocking calls
 * extend it, because a callback that waits, as for a child process, is likely to end. */
static void *run_watch(void *arg) {
    unsigned seen = 0;
    int64_t held = 0, cpu = 0, signalled = 0, deadline = 0, latest = 0, now = 0;
    while (await_tick()) {
        unsigned callback = watch.running->callback;
        if (callback % 2 == 0)
            continue;
        int64_t before = cpu, last_tick = now;
        now = ln_clock_nanoseconds(CLOCK_MONOTONIC) / MILLISECOND;
        cpu = ln_clock_nanoseconds(watch.clock) / MILLISECOND;
        if (callback != seen) {
            seen = callback;
            held = signalled = TICK; /* on average, half a tick is missed at each end */
            deadline = 0;
            watch.next = FIRST;
            watch.must_exit = false;
            continue;
        }
        long call = blocking_call();
        held += call >= 0 ? TICK : cpu - before;
        unsigned signals = ln_signal_pending(SIGTERM) + ln_signal_pending(SIGINT);
        if (deadline == 0) {
            deadline = now + AFTER_SIGNAL;
            latest = deadline + MAX_BLOCKED;
        } else if (call >= 0 && deadline < latest) {
            deadline += now - last_tick;
        }
        if (signals == 0 || now >= deadline || (signals > 1 && held - signalled >= AFTER_SECOND)) {
            signalled = held;
            deadline = 0;
            watch.must_exit = signals > 0 && watch.may_exit;
        }
        if (held < FIRST)
            continue;
        watch.held = held < INT32_MAX / 2 ? (int)held : INT32_MAX / 2;
        watch.running->stalled = callback;
        if (watch.must_exit || (held >= watch.next && is_restartable(call)))
            interrupt_loop();
    }
    return arg;
}

/* ---- starting and stopping */

static int stop_watch(lua_State *L) {
    if (*(bool *)lua_touserdata(L, 1) && watch.pid == getpid()) { /* a fork has no such thread */
        (void)sem_post(&watch.stop);
        (void)pthread_join(watch.thread, NULL);
        watch.pid = 0;
    }
    return 0;
}

int ln_stall_watch(lua_State *L) {
    luaL_checktype(L, 1, LUA_TFUNCTION);
    bool is_json = lua_toboolean(L, 2), may_exit = lua_toboolean(L, 3);
    lua_State *main = ln_lua_main(L);
    if (!atomic_compare_exchange_strong(&watch.pid, &(int){0}, getpid()))
        return 0;
    bool *has_thread = ln_new_state(L, sizeof *has_thread, 0, "stall watch", stop_watch);
    lua_rawsetp(L, LUA_REGISTRYINDEX, &watch.thread);
    ln_probe_listen(L, &watch, 1);
    watch.main = main;
    watch.is_json = is_json;
    watch.may_exit = may_exit;
    watch.running = &ln_running;
    watch.loop_thread = pthread_self();
    (void)pthread_getcpuclockid(watch.loop_thread, &watch.clock);
    (void)snprintf(watch.syscall_path, sizeof watch.syscall_path, "/proc/self/task/%d/syscall",
                   gettid());
    (void)sem_init(&watch.stop, 0, 0);
    sigset_t all, before;
    sigfillset(&all);
    (void)pthread_sigmask(SIG_SETMASK, &all, &before);
    int rc = pthread_create(&watch.thread, NULL, run_watch, NULL);
    (void)pthread_sigmask(SIG_SETMASK, &before, NULL);
    *has_thread = rc == 0;
    lua_pushstring(L, rc == 0 ? NULL : strerror(rc));
    return 1;
}
