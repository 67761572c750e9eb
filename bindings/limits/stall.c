/* Finds the stack of a callback that holds the loop, while it still runs.
 *
 * A thread checks whether the loop is still in the same callback. If that computes, a timer of its
 * processor time sends a signal, whose handler sets a hook, which reports the stack to Lua. Linux
 * raises such a signal on the return to user mode, so it interrupts no system call. Code inside a
 * C function never reaches the hook; the thread reads its stack in a copy of the process. */
#include "stall.h"

#include "clock.h"
#include "error_stream.h"
#include "lua_loop.h"
#include "meter.h"
#include "probe.h"
#include "system.h"
#include "thread.h"

#include <fcntl.h>
#include <pthread.h>
#include <semaphore.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/mman.h>
#include <sys/prctl.h>
#include <sys/syscall.h>
#include <sys/wait.h>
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
enum { QUIET_TICKS = 2 };   /* without a callback: more than pass between two heartbeats */
enum { COPY_PAUSE = 1000 }; /* between the copies for short stalls, in multiples of their cost */

#ifndef sigev_notify_thread_id
#define sigev_notify_thread_id _sigev_un._tid
#endif

struct stack {
    char text[STACK_BYTES];
    bool has_script;
};

_Thread_local struct ln_running ln_running;

/* One Lua state of a process is watched. */
static struct {
    atomic_int pid; /* 0: none is */
    lua_State *main;
    struct ln_running *running;
    const char *library; /* the prefix of the chunk names of lunode's modules */
    pid_t loop_thread;
    pthread_t thread;
    clockid_t clock;
    timer_t timer;
    char syscall_path[64];
    sem_t wake;
    atomic_bool must_stop;
    bool has_timer, may_exit, exits;
    atomic_int held, next, due_at; /* milliseconds into the stall; due_at is 0 once reported */
    atomic_bool must_exit;
    struct stack blocked; /* of the callback blocked_in, while it waited in a system call */
    atomic_uint blocked_in;
    int64_t next_copy;
} watch;

/* Writes the innermost frame and those of scripts. */
static void format_stack(lua_State *L, struct stack *out) {
    lua_Debug ar;
    size_t at = 0;
    for (int level = 0; level < MAX_LEVELS && at < STACK_BYTES && lua_getstack(L, level, &ar);
         level++) {
        (void)lua_getinfo(L, "Sln", &ar);
        bool is_script =
            ar.source[0] == '@' && strncmp(ar.source, watch.library, strlen(watch.library)) != 0;
        out->has_script = out->has_script || is_script;
        if (ar.currentline > 0 && (is_script || at == 0))
            at += (size_t)snprintf(out->text + at, STACK_BYTES - at, "%s%s:%d%s%s", at ? " < " : "",
                                   ar.short_src, ar.currentline, ar.name ? " in " : "",
                                   ar.name ? ar.name : "");
    }
}

/* Returns whether the process must exit. lunode's own long steps end, so a shutdown awaits them. */
static bool schedule_next(bool has_script) {
    int held = watch.held;
    watch.next = held < REPEAT / 10 ? held * 10 : held + REPEAT;
    return atomic_exchange(&watch.must_exit, false) && has_script;
}

static _Noreturn void exit_now(void) {
    ln_error_stream_flush();
    _exit(EXIT_FAILURE); /* as in a crash: a part of a callback's writes must not be stored */
}

static lua_State *running_thread(void) {
    return watch.running->thread ? watch.running->thread : watch.main;
}

/* ---- in the loop's thread */

static int push_report(lua_State *L) {
    lua_State *stalled = lua_touserdata(L, 1);
    struct stack stack = {0};
    if (stalled)
        format_stack(stalled, &stack);
    else if (watch.blocked_in == ln_running.callback - 1)
        stack = watch.blocked;
    watch.exits = stalled && schedule_next(stack.has_script);
    watch.due_at = 0;
    lua_pushstring(L, !stalled ? "ended" : watch.exits ? "exiting" : "running");
    lua_pushinteger(L, watch.held);
    lua_pushstring(L, stack.text);
    lua_pushboolean(L, stack.has_script);
    return 4;
}

void ln_stall_report(lua_State *L) {
    if (ln_meter) /* its limits will end the call, and then the shutdown is graceful */
        watch.must_exit = false;
    if (ln_probe_notify(L, &watch, push_report, L))
        ln_running.is_due = false;
    if (watch.exits)
        exit_now();
}

void ln_stall_end(lua_State *L) {
    ln_running.is_due = false;
    ln_running.stalled = 0;
    (void)ln_probe_notify(L, &watch, push_report, NULL);
}

void ln_stall_wake(void) {
    if (atomic_exchange(&ln_running.is_unwatched, false))
        (void)sem_post(&watch.wake);
}

/* It only reads and sets a hook, which Lua allows in a signal handler. */
static void on_signal(int signum) {
    (void)signum;
    if (ln_running.callback % 2 == 0 || ln_running.callback != ln_running.stalled ||
        watch.due_at == 0)
        return; /* it has come late */
    (void)ln_probe_interrupt(running_thread());
    ln_running.is_due = true;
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

static void delete_timer(void) {
    if (watch.has_timer)
        (void)timer_delete(watch.timer);
    watch.has_timer = false;
}

/* Uses a real-time signal that has no other handler. A C module can install one at any time.
 * Programs count from either end of the range, so the search starts in the middle. */
static void request_hook(void) {
    struct sigaction action = {.sa_handler = on_signal, .sa_flags = SA_RESTART}, found;
    sigfillset(&action.sa_mask);
    for (int signum = (SIGRTMIN + SIGRTMAX) / 2; !watch.has_timer && signum >= SIGRTMIN; signum--)
        if (sigaction(signum, NULL, &found) == 0 &&
            (found.sa_handler == SIG_DFL || found.sa_handler == on_signal)) {
            struct sigevent event = {.sigev_notify = SIGEV_THREAD_ID, .sigev_signo = signum};
            event.sigev_notify_thread_id = watch.loop_thread;
            (void)sigaction(signum, &action, NULL);
            if (timer_create(watch.clock, &event, &watch.timer) != 0)
                return;
            watch.has_timer = true;
        }
    if (watch.has_timer)
        (void)timer_settime(watch.timer, 0, &(struct itimerspec){.it_value.tv_nsec = 1000}, NULL);
}

/* The loop's thread may change its stack at any moment, so a child process reads it, whose crash
 * harms nothing. Unlike a fork, this child runs no fork handlers and sends no SIGCHLD. */
static bool copy_stack(unsigned callback, struct stack *out) {
    struct stack *shared =
        mmap(NULL, sizeof *shared, PROT_READ | PROT_WRITE, MAP_SHARED | MAP_ANONYMOUS, -1, 0);
    if (shared == MAP_FAILED)
        return false;
    int64_t before = ln_clock_nanoseconds(CLOCK_THREAD_CPUTIME_ID);
    pid_t child = (pid_t)syscall(SYS_clone, 0, 0, 0, 0, 0);
    if (child == 0) {
        (void)prctl(PR_SET_DUMPABLE, 0);
        format_stack(running_thread(), shared);
        _exit(watch.running->callback == callback ? EXIT_SUCCESS : EXIT_FAILURE);
    }
    int status = 0;
    bool is_read = child > 0 && waitpid(child, &status, (int)__WCLONE) == child && status == 0;
    if (is_read)
        *out = *shared;
    (void)munmap(shared, sizeof *shared);
    watch.next_copy = ln_clock_nanoseconds(CLOCK_MONOTONIC) +
                      (ln_clock_nanoseconds(CLOCK_THREAD_CPUTIME_ID) - before) * COPY_PAUSE;
    return is_read;
}

static void report_c_function(unsigned callback) {
    struct stack stack = {"an unknown line", true};
    if (copy_stack(callback, &stack) && watch.blocked_in != callback) {
        watch.blocked = stack;
        watch.blocked_in = callback;
    }
    if (watch.running->callback != callback)
        return;
    bool exits = schedule_next(stack.has_script);
    if (stack.has_script)
        ln_error_stream_warn("the loop has been blocked for %d ms in a C function at %s%s",
                             watch.held, stack.text,
                             exits ? "; exiting because it delays the shutdown" : "");
    if (exits)
        exit_now();
}

static void report(unsigned callback, bool is_blocked, int64_t computed) {
    int due_at = watch.due_at;
    if (due_at == 0)
        watch.due_at = due_at = watch.held;
    /* A line that runs briefly after a long wait has not caused the stall. */
    if (!is_blocked && (computed >= FIRST || computed >= watch.held / 2))
        request_hook();
    if (watch.held - due_at >= IN_C)
        report_c_function(callback);
    else if (is_blocked && watch.blocked_in != callback &&
             ln_clock_nanoseconds(CLOCK_MONOTONIC) >= watch.next_copy &&
             copy_stack(callback, &watch.blocked))
        watch.blocked_in = callback;
}

/* While no callback runs, the thread sleeps until the next one. It announces that a tick earlier,
 * so that a callback which misses the announcement is seen, and callbacks need no memory fence. */
static bool await_tick(unsigned *last, int *quiet) {
    unsigned callback = watch.running->callback;
    *quiet = callback == *last && callback % 2 == 0 ? *quiet + 1 : 0;
    *last = callback;
    bool was_announced = atomic_exchange(&watch.running->is_unwatched, *quiet >= QUIET_TICKS);
    int64_t due = ln_clock_nanoseconds(CLOCK_MONOTONIC) + (int64_t)TICK * MILLISECOND;
    struct timespec at = {.tv_sec = due / LN_SECOND, .tv_nsec = due % LN_SECOND};
    if (*quiet > QUIET_TICKS && was_announced)
        (void)sem_wait(&watch.wake);
    else
        (void)sem_clockwait(&watch.wake, CLOCK_MONOTONIC, &at);
    return !watch.must_stop;
}

/* Counts processor time and blocking calls. A callback is not to blame for a busy machine. Only
 * AFTER_SIGNAL is real time, as is the timeout of whoever stops the process. Blocking calls
 * extend it, because a callback that waits, as for a child process, is likely to end. */
static void *run_watch(void *arg) {
    unsigned seen = 0, last = 0;
    int quiet = 0;
    int64_t held = 0, waited = 0, cpu = 0, signalled = 0, deadline = 0, latest = 0, now = 0;
    while (await_tick(&last, &quiet)) {
        unsigned callback = watch.running->callback;
        if (callback != seen)
            delete_timer();
        if (callback % 2 == 0)
            continue;
        int64_t before = cpu, last_tick = now;
        now = ln_clock_nanoseconds(CLOCK_MONOTONIC) / MILLISECOND;
        cpu = ln_clock_nanoseconds(watch.clock) / MILLISECOND;
        if (callback != seen) {
            seen = callback;
            held = signalled = TICK; /* on average, half a tick is missed at each end */
            waited = deadline = 0;
            watch.next = FIRST;
            watch.due_at = 0;
            watch.must_exit = false;
            continue;
        }
        long call = blocking_call();
        held += call >= 0 ? TICK : cpu - before;
        waited += call >= 0 ? TICK : 0;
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
        if (watch.must_exit || held >= watch.next)
            report(callback, call >= 0, held - waited);
    }
    delete_timer();
    return arg;
}

/* ---- starting and stopping */

static int stop_watch(lua_State *L) {
    if (*(bool *)lua_touserdata(L, 1) && watch.pid == getpid()) { /* a fork has no such thread */
        watch.must_stop = true;
        (void)sem_post(&watch.wake);
        (void)pthread_join(watch.thread, NULL);
        watch.pid = 0;
    }
    return 0;
}

int ln_stall_watch(lua_State *L) {
    luaL_checktype(L, 1, LUA_TFUNCTION);
    luaL_checkstring(L, 2);
    bool may_exit = lua_toboolean(L, 3);
    lua_State *main = ln_lua_main(L);
    if (!atomic_compare_exchange_strong(&watch.pid, &(int){0}, getpid()))
        return 0;
    bool *has_thread = ln_new_state(L, sizeof *has_thread, 0, "stall watch", stop_watch);
    lua_rawsetp(L, LUA_REGISTRYINDEX, &watch.thread);
    ln_probe_listen(L, &watch, 1);
    watch.main = main;
    watch.library = lua_tostring(L, 2);
    lua_pushvalue(L, 2);
    lua_rawsetp(L, LUA_REGISTRYINDEX, &watch.library);
    watch.may_exit = may_exit;
    watch.running = &ln_running;
    watch.loop_thread = gettid();
    (void)pthread_getcpuclockid(pthread_self(), &watch.clock);
    (void)snprintf(watch.syscall_path, sizeof watch.syscall_path, "/proc/self/task/%d/syscall",
                   watch.loop_thread);
    watch.must_stop = false;
    (void)sem_init(&watch.wake, 0, 0);
    int rc = ln_thread_start(&watch.thread, run_watch, NULL);
    *has_thread = rc == 0;
    lua_pushstring(L, rc == 0 ? NULL : strerror(-rc));
    return 1;
}
