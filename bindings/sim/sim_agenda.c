/* lunode.sim.agenda: what is to happen in a world, by virtual time and, at equal times, in the
 * order of adding. A binary heap. Internal: scripts/lunode/sim/world.lua has its types.
 *
 * An entry is a table with fn, a, b and `cancelled`. Cancelled ones may still be taken, and the
 * caller skips them. */
#include "common.h"

#include <stdlib.h>

#define AGENDA_TYPE "lunode.sim.agenda"

enum { ENTRIES = 1 };    /* the user value: a table in which the entries are pinned */
enum { COMPACT = 1000 }; /* cancelled entries that are left out, once they are half of all */

struct item {
    double at;
    uint64_t order;
    int ref;
};

struct agenda {
    const void *tag;
    double now;
    uint64_t orders;
    struct item *heap;
    size_t count, cap;
    size_t cancelled; /* at most so many are in the heap */
};

static const char tag = 0;

static struct agenda *check_agenda(lua_State *L) {
    return ln_check_tagged(L, &tag, sizeof(struct agenda), AGENDA_TYPE);
}

static bool is_earlier(const struct item *a, const struct item *b) {
    return a->at != b->at ? a->at < b->at : a->order < b->order;
}

/* REQUIRES: the heap has room. */
static void push(struct agenda *a, struct item item) {
    size_t i = a->count++;
    for (; i > 0 && is_earlier(&item, &a->heap[(i - 1) / 2]); i = (i - 1) / 2)
        a->heap[i] = a->heap[(i - 1) / 2];
    a->heap[i] = item;
}

static void pop(struct agenda *a) {
    struct item last = a->heap[--a->count];
    size_t i = 0;
    for (size_t child = 1; child < a->count; i = child, child = 2 * i + 1) {
        child += child + 1 < a->count && is_earlier(&a->heap[child + 1], &a->heap[child]);
        if (is_earlier(&last, &a->heap[child]))
            break;
        a->heap[i] = a->heap[child];
    }
    a->heap[i] = last;
}

/* add(entry, at). A time in the past means now. */
static int agenda_add(lua_State *L) {
    struct agenda *a = check_agenda(L);
    double at = luaL_checknumber(L, 3);
    if (a->count == a->cap) {
        size_t cap = a->cap ? 2 * a->cap : 64;
        struct item *heap = reallocarray(a->heap, cap, sizeof *heap);
        if (!heap)
            return luaL_error(L, "not enough memory");
        a->heap = heap;
        a->cap = cap;
    }
    lua_getiuservalue(L, 1, ENTRIES);
    lua_pushvalue(L, 2);
    push(a, (struct item){at > a->now ? at : a->now, a->orders++, luaL_ref(L, -2)});
    return 0;
}

/* take(limit): returns the next entry and its time, which becomes `now`. */
static int agenda_take(lua_State *L) {
    struct agenda *a = check_agenda(L);
    double limit = luaL_checknumber(L, 2);
    if (a->count == 0 || (a->heap[0].at > limit && a->heap[0].at > a->now)) {
        lua_pushnil(L);
        return 1;
    }
    struct item first = a->heap[0];
    pop(a);
    a->now = first.at;
    lua_getiuservalue(L, 1, ENTRIES);
    lua_rawgeti(L, -1, first.ref);
    luaL_unref(L, -2, first.ref);
    lua_pushnumber(L, a->now);
    return 2;
}

/* Builds the heap again in place, which never writes beyond the item that it reads. */
static void compact(lua_State *L, struct agenda *a) {
    size_t count = a->count;
    a->count = a->cancelled = 0;
    lua_getiuservalue(L, 1, ENTRIES);
    for (size_t i = 0; i < count; i++, lua_pop(L, 2)) {
        lua_rawgeti(L, -1, a->heap[i].ref);
        lua_getfield(L, -1, "cancelled");
        if (lua_toboolean(L, -1))
            luaL_unref(L, -3, a->heap[i].ref);
        else
            push(a, a->heap[i]);
    }
}

/* cancel(entry), which has not been taken. What it holds is free for the collector. */
static int agenda_cancel(lua_State *L) {
    struct agenda *a = check_agenda(L);
    lua_getfield(L, 2, "cancelled");
    if (lua_toboolean(L, -1))
        return 0;
    lua_settop(L, 2);
    ln_set_boolean(L, "cancelled", true);
    ln_set_boolean(L, "fn", false);
    ln_set_boolean(L, "a", false);
    ln_set_boolean(L, "b", false);
    if (++a->cancelled > COMPACT && a->cancelled > a->count / 2)
        compact(L, a);
    return 0;
}

/* advance(limit): lets time pass up to a limit, before which nothing is to happen. */
static int agenda_advance(lua_State *L) {
    check_agenda(L)->now = luaL_checknumber(L, 2);
    return 0;
}

static int agenda_now(lua_State *L) {
    lua_pushnumber(L, check_agenda(L)->now);
    return 1;
}

static int agenda_count(lua_State *L) {
    lua_pushinteger(L, (lua_Integer)check_agenda(L)->count);
    return 1;
}

static int agenda_gc(lua_State *L) {
    struct agenda *a = check_agenda(L);
    free(a->heap);
    *a = (struct agenda){.tag = &tag};
    return 0;
}

static int agenda_new(lua_State *L) {
    struct agenda *a = lua_newuserdatauv(L, sizeof *a, ENTRIES);
    *a = (struct agenda){.tag = &tag};
    luaL_setmetatable(L, AGENDA_TYPE);
    lua_newtable(L);
    lua_setiuservalue(L, -2, ENTRIES);
    return 1;
}

int luaopen_lunode_sim_agenda(lua_State *L) {
    static const luaL_Reg methods[] = {{"add", agenda_add},
                                       {"take", agenda_take},
                                       {"cancel", agenda_cancel},
                                       {"advance", agenda_advance},
                                       {"now", agenda_now},
                                       {"count", agenda_count},
                                       {NULL, NULL}};
    static const luaL_Reg functions[] = {{"new", agenda_new}, {NULL, NULL}};
    ln_new_type(L, AGENDA_TYPE, methods, agenda_gc);
    luaL_newlib(L, functions);
    return 1;
}
