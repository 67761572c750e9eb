/* lunode.probe: counts executed lines, and samples call stacks. Types in lunode.meta.lua.
 *
 * Both work through a hook, which a new coroutine inherits. For the profiler, a timer of the
 * thread's processor time only counts ticks. The next call or return charges them to the stack
 * that was running, so time in C functions is attributed too. */
#include "probe.h"

#include "common.h"

#include <errno.h>
#include <signal.h>
#include <stdatomic.h>
#include <stdbool.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <time.h>
#include <unistd.h>

#ifndef sigev_notify_thread_id
#define sigev_notify_thread_id _sigev_un._tid
#endif

enum {
    SAMPLE_MASK = LUA_MASKCALL | LUA_MASKRET,
    TICK_NANOSECONDS = 5000000,
    MAX_FRAMES = 64,             /* innermost ones of a sample */
    MAX_SAMPLE_BYTES = 32 << 20, /* of all samples */
};

int ln_probe_mask;

/* ---- coverage */

struct chunk {
    struct chunk *next;
    lua_Integer *hits; /* by line */
    size_t lines;
    char source[];
};

static struct chunk *chunks; /* the most recently used first */
static bool has_lost_lines;

static struct chunk *find_chunk(const char *source) {
    struct chunk **link = &chunks;
    while (*link && strcmp((*link)->source, source) != 0)
        link = &(*link)->next;
    struct chunk *chunk = *link;
    if (chunk) {
        *link = chunk->next;
    } else {
        size_t size = strlen(source) + 1;
        chunk = calloc(1, sizeof *chunk + size);
        if (!chunk)
            return NULL;
        memcpy(chunk->source, source, size);
    }
    chunk->next = chunks;
    chunks = chunk;
    return chunk;
}

static bool reserve_line(struct chunk *chunk, size_t line) {
    if (chunk->hits && line < chunk->lines)
        return true;
    size_t lines = 2 * line + 64;
    lua_Integer *hits = realloc(chunk->hits, lines * sizeof *hits);
    if (!hits)
        return false;
    memset(hits + chunk->lines, 0, (lines - chunk->lines) * sizeof *hits);
    chunk->hits = hits;
    chunk->lines = lines;
    return true;
}

static void count_line(lua_State *L, lua_Debug *ar) {
    if (ar->currentline < 1 || !lua_getinfo(L, "S", ar) || ar->source[0] != '@')
        return;
    struct chunk *chunk = find_chunk(ar->source + 1);
    if (chunk && reserve_line(chunk, (size_t)ar->currentline))
        chunk->hits[ar->currentline]++;
    else
        has_lost_lines = true;
}

static int probe_start_coverage(lua_State *L) {
    ln_probe_mask |= LUA_MASKLINE;
    ln_probe_reset_hook(L);
    return 0;
}

static int probe_stop_coverage(lua_State *L) {
    ln_probe_mask &= ~LUA_MASKLINE;
    if (has_lost_lines)
        return luaL_error(L, "coverage is incomplete: out of memory");
    lua_newtable(L);
    while (chunks) {
        struct chunk *chunk = chunks;
        lua_newtable(L);
        for (size_t line = 1; line < chunk->lines; line++) {
            if (chunk->hits[line] > 0) {
                lua_pushinteger(L, chunk->hits[line]);
                lua_rawseti(L, -2, (lua_Integer)line);
            }
        }
        lua_setfield(L, -2, chunk->source);
        chunks = chunk->next;
        free(chunk->hits);
        free(chunk);
    }
    return 1;
}

/* ---- sampling */

static struct {
    atomic_int ticks; /* that no sample has yet */
    timer_t timer;
    struct sigaction previous;
    FILE *out;
    char *text;
    size_t size;
    lua_Integer dropped; /* ticks */
} profile;

static void on_tick(int signum, siginfo_t *info, void *context) {
    (void)signum;
    (void)context;
    atomic_fetch_add(&profile.ticks, info->si_code == SI_TIMER ? 1 + info->si_overrun : 0);
}

static void take_sample(lua_State *L, const lua_Debug *event) {
    int ticks = atomic_exchange(&profile.ticks, 0);
    if (ftell(profile.out) > MAX_SAMPLE_BYTES) {
        profile.dropped += ticks;
        return;
    }
    /* A function that is being called has not run yet. After a tail call its caller is gone. */
    int first = event->event == LUA_HOOKCALL ? 1 : 0;
    lua_Debug ar;
    (void)fprintf(profile.out, "%d", ticks);
    for (int level = first; level < first + MAX_FRAMES && lua_getstack(L, level, &ar); level++) {
        (void)lua_getinfo(L, "Sn", &ar);
        (void)fprintf(profile.out, "\t%.60s\t%.200s\t%d", ar.name ? ar.name : "",
                      ar.source[0] == '@' ? ar.source + 1 : ar.short_src, ar.linedefined);
    }
    (void)fputc('\n', profile.out);
}

static int probe_start_sampling(lua_State *L) {
    if (ln_probe_mask & SAMPLE_MASK)
        return luaL_error(L, "a profile is already being taken; wait until it has ended");
    struct sigevent event = {.sigev_notify = SIGEV_THREAD_ID, .sigev_signo = SIGPROF};
    event.sigev_notify_thread_id = gettid();
    if (timer_create(CLOCK_THREAD_CPUTIME_ID, &event, &profile.timer) != 0)
        return luaL_error(L, "cannot create a CPU timer: %s", strerror(errno));
    profile.out = open_memstream(&profile.text, &profile.size);
    if (!profile.out) {
        (void)timer_delete(profile.timer);
        return luaL_error(L, "not enough memory");
    }
    struct sigaction action = {.sa_sigaction = on_tick, .sa_flags = SA_RESTART | SA_SIGINFO};
    struct itimerspec every = {{.tv_nsec = TICK_NANOSECONDS}, {.tv_nsec = TICK_NANOSECONDS}};
    sigemptyset(&action.sa_mask);
    atomic_store(&profile.ticks, 0);
    profile.dropped = 0;
    (void)sigaction(SIGPROF, &action, &profile.previous);
    (void)timer_settime(profile.timer, 0, &every, NULL);
    ln_probe_mask |= SAMPLE_MASK;
    return 0;
}

static int probe_stop_sampling(lua_State *L) {
    if (!(ln_probe_mask & SAMPLE_MASK))
        return 0;
    ln_probe_mask &= ~SAMPLE_MASK;
    (void)timer_delete(profile.timer);
    (void)sigaction(SIGPROF, &profile.previous, NULL);
    bool is_complete = !ferror(profile.out);
    is_complete = fclose(profile.out) == 0 && is_complete;
    if (is_complete)
        lua_pushlstring(L, profile.text, profile.size);
    free(profile.text);
    if (!is_complete)
        return luaL_error(L, "not enough memory");
    lua_pushnumber(L, TICK_NANOSECONDS / 1e9);
    lua_pushinteger(L, profile.dropped);
    return 3;
}

/* ---- hooks */

void ln_probe_event(lua_State *L, lua_Debug *ar) {
    if (ar->event == LUA_HOOKLINE) {
        if (ln_probe_mask & LUA_MASKLINE)
            count_line(L, ar);
    } else if ((ln_probe_mask & SAMPLE_MASK) && atomic_load(&profile.ticks) > 0) {
        take_sample(L, ar);
    }
}

/* A thread drops the hook at its first event after the probe has stopped. */
static void on_event(lua_State *L, lua_Debug *ar) {
    if (lua_gethookmask(L) != ln_probe_mask)
        ln_probe_reset_hook(L);
    ln_probe_event(L, ar);
}

void ln_probe_reset_hook(lua_State *L) {
    lua_sethook(L, on_event, ln_probe_mask, 0);
}

static int probe_attach(lua_State *L) {
    luaL_checktype(L, 1, LUA_TTHREAD);
    lua_State *thread = lua_tothread(L, 1);
    if (!lua_gethook(thread) || lua_gethook(thread) == on_event)
        ln_probe_reset_hook(thread);
    else
        ln_budget_add_probe(thread);
    return 0;
}

static const luaL_Reg functions[] = {
    {"start_coverage", probe_start_coverage},
    {"stop_coverage", probe_stop_coverage},
    {"start_sampling", probe_start_sampling},
    {"stop_sampling", probe_stop_sampling},
    {"attach", probe_attach},
    {NULL, NULL},
};

int luaopen_lunode_probe(lua_State *L) {
    luaL_newlib(L, functions);
    return 1;
}
