#include "reclaim.h"

#include "clock.h"
#include "heap.h"
#include "loop_idle.h"
#include "lua_loop.h"

#define PERIOD       LN_SECOND
#define MAX_INTERVAL (600 * LN_SECOND)
#define LONG_STEP    (LN_SECOND / 10)

enum {
    SMALL = 48 << 20,           /* bytes of a process that is left alone */
    TRIM_KIBIBYTES = 256 << 10, /* freed between trims, which bounds their pause */
    IDLE_SHARE = 16,            /* an idle loop uses less than 1/16 of a core */
    COST_SHARE = 32,            /* and collections use less than 1/32 */
    MIN_CYCLES = 2,             /* the first may have marked data that has been dropped since */
};

static struct {
    lua_State *L;
    bool (*may_collect)(lua_State *L);
    int64_t checked_at, cpu; /* the last check, and the thread's CPU time then */
    int64_t due, interval;   /* of the next collection */
    int64_t rested_at;       /* when the cost of the last one is paid off */
    size_t resident;         /* what growth is measured against */
    bool has_stalled;        /* a step was long, as for a huge table: repeat that rarely */

    int cycles_left;       /* of the collection in progress, plus one for the trim */
    bool has_marker;       /* an unreachable object, whose finalizer shows that a cycle has ended */
    int at_cycle, at_trim; /* the heap's size then, in KiB */
    int64_t cost;
} reclaim;

static int64_t cpu_time(void) {
    return ln_clock_nanoseconds(CLOCK_THREAD_CPUTIME_ID);
}

static size_t private_bytes(void) {
    struct ln_resident resident = ln_heap_resident();
    return resident.all - resident.files;
}

static int64_t later(int64_t a, int64_t b) {
    return a > b ? a : b;
}

/* ---- a collection, in steps between the loop's iterations */

static int on_marker(lua_State *L) {
    (void)L;
    reclaim.has_marker = false;
    return 0;
}

/* lua_gc does not report the end of a cycle in the generational mode, hence the marker. */
static int step(lua_State *L) {
    if (!reclaim.has_marker) {
        lua_newtable(L);
        lua_newtable(L);
        lua_pushcfunction(L, on_marker);
        lua_setfield(L, -2, "__gc");
        lua_setmetatable(L, -2);
        lua_pop(L, 1);
        reclaim.has_marker = true;
    }
    (void)lua_gc(L, LUA_GCSTEP, 0);
    int heap = lua_gc(L, LUA_GCCOUNT);
    if (reclaim.at_trim - heap > TRIM_KIBIBYTES) {
        ln_heap_trim();
        reclaim.at_trim = heap;
    }
    if (!reclaim.has_marker) {
        /* Lua's stacks and its table of strings shrink by half in a cycle. */
        reclaim.cycles_left -= heap > reclaim.at_cycle - reclaim.at_cycle / 8;
        reclaim.at_cycle = heap;
    }
    return 0;
}

static int64_t collect(int64_t now) {
    int64_t began = cpu_time();
    if (reclaim.cycles_left == 1 || !reclaim.may_collect(reclaim.L) ||
        !ln_protect(reclaim.L, step, NULL, 0)) {
        ln_heap_trim();
        reclaim.cycles_left = 0;
    }
    reclaim.cpu = cpu_time();
    reclaim.cost += reclaim.cpu - began;
    reclaim.has_stalled |= reclaim.cpu - began > LONG_STEP;
    if (reclaim.cycles_left > 0)
        return 0;
    reclaim.checked_at = now;
    reclaim.resident = private_bytes();
    reclaim.rested_at = now + COST_SHARE * reclaim.cost;
    reclaim.interval = reclaim.interval < MAX_INTERVAL / 2 ? 2 * reclaim.interval : MAX_INTERVAL;
    reclaim.due = now + reclaim.interval;
    return -1;
}

/* ---- when to collect */

static int64_t check(void) {
    int64_t now = ln_clock_nanoseconds(CLOCK_MONOTONIC), cpu = cpu_time();
    size_t resident = private_bytes();
    bool is_busy = (cpu - reclaim.cpu) * IDLE_SHARE > now - reclaim.checked_at;
    bool has_grown = resident > reclaim.resident + reclaim.resident / 8;
    reclaim.checked_at = now;
    reclaim.cpu = cpu;
    if (has_grown || resident < reclaim.resident)
        reclaim.resident = resident;
    if (has_grown || is_busy) {
        reclaim.interval = PERIOD;
        reclaim.due = now + PERIOD;
    }
    reclaim.has_stalled &= !has_grown;
    if (resident < SMALL)
        return -1;
    int64_t due = later(reclaim.due, reclaim.rested_at + (reclaim.has_stalled ? MAX_INTERVAL : 0));
    if (now < due)
        return due - now;
    reclaim.cycles_left = MIN_CYCLES + 1;
    reclaim.at_cycle = reclaim.at_trim = lua_gc(reclaim.L, LUA_GCCOUNT);
    reclaim.cost = 0;
    reclaim.has_stalled = false;
    return 0;
}

static int64_t on_idle(int64_t now) {
    if (reclaim.cycles_left > 0)
        return collect(now);
    int64_t left = reclaim.checked_at + PERIOD - now;
    return left > 0 ? left : check();
}

void ln_reclaim_start(lua_State *L, bool (*may_collect)(lua_State *L)) {
    reclaim.L = L;
    reclaim.may_collect = may_collect;
    reclaim.checked_at = ln_clock_nanoseconds(CLOCK_MONOTONIC);
    ln_loop_on_idle = on_idle;
}
