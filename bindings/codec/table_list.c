#include "table_list.h"

#include "prefetch.h"

enum {
    MAX_LEAF = 255, /* fields; a leaf is encoded and hashed in one step */
    AHEAD = 2,      /* tables that are prefetched */
    CACHE_LINE = 64,
};

/* The objects of a large state are scattered in memory. This lets their cache misses overlap. */
static void prefetch(lua_State *L, int index) {
    const char *object = lua_topointer(L, index);
    if (object) {
        ln_prefetch(object);
        ln_prefetch(object + CACHE_LINE);
    }
}

/* Returns the position of the table on top of the stack, which is appended if it is new. */
static lua_Integer find_or_append(lua_State *L, struct ln_listing *l) {
    lua_pushvalue(L, -1);
    bool is_new = lua_rawget(L, LN_LIST_NUMBERS) == LUA_TNIL;
    lua_Integer position = is_new ? ++l->last : lua_tointeger(L, -1);
    lua_pop(L, 1);
    if (!is_new) {
        l->is_shared = true;
        return position;
    }
    lua_pushvalue(L, -1);
    lua_rawseti(L, LN_LIST_TABLES, position);
    lua_pushvalue(L, -1);
    lua_pushinteger(L, position);
    lua_rawset(L, LN_LIST_NUMBERS);
    return position;
}

/* Ends the job. The stack has the key and the value that are at fault, or `count` of them. */
static void refuse(lua_State *L, struct ln_listing *l, int count) {
    lua_pushnil(L);
    lua_pushvalue(L, LN_LIST_TABLES);
    lua_pushinteger(L, l->number);
    lua_rotate(L, -3 - count, 3);
    l->job.results = 3 + count;
    l->job.step = NULL;
}

static bool is_scalar(lua_State *L, const struct ln_listing *l, int index) {
    int type = lua_type(L, index);
    return type == LUA_TSTRING || type == LUA_TNUMBER || type == LUA_TBOOLEAN ||
           (type == LUA_TUSERDATA && ln_msgpack_encodes_userdata(L, l->job.types, index));
}

static void list_field(lua_State *L, struct ln_table_job *job) {
    struct ln_listing *l = (struct ln_listing *)job;
    job->work++;
    if (!ln_traversal_next(L, job)) {
        lua_pushboolean(L, l->subtables == 0 && l->scalars <= MAX_LEAF);
        lua_rawseti(L, LN_LIST_IS_LEAF, l->number);
        lua_pop(L, 1);
        job->step = l->between;
    } else if (!is_scalar(L, l, -2)) {
        lua_pop(L, 1);
        refuse(L, l, 1);
    } else if (is_scalar(L, l, -1)) {
        prefetch(L, -1);
        l->scalars++;
        lua_pop(L, 1);
    } else if (lua_istable(L, -1)) {
        prefetch(L, -2);
        lua_Integer position = find_or_append(L, l);
        l->subtables++;
        lua_pop(L, 1);
        if (l->on_subtable)
            l->on_subtable(L, l, position);
    } else {
        refuse(L, l, 2);
    }
}

void ln_listing_next(lua_State *L, struct ln_listing *l) {
    if (++l->number > l->level_end) {
        l->level_end = l->last;
        lua_pushinteger(L, l->level_end);
        lua_rawseti(L, LN_LIST_LEVELS, ++l->depth);
    }
    lua_rawgeti(L, LN_LIST_TABLES, l->number + AHEAD);
    prefetch(L, -1);
    lua_pop(L, 1);
    lua_rawgeti(L, LN_LIST_TABLES, l->number);
    const void *tag = ln_metatable(L, -1);
    if (tag && tag != l->job.types->map && tag != l->job.types->array) {
        refuse(L, l, 0);
        return;
    }
    l->scalars = l->subtables = 0;
    ln_traversal_begin(L, &l->job);
    l->job.step = list_field;
}

void *ln_listing_new(lua_State *L, size_t size, ln_table_step_fn *between) {
    struct ln_listing *l = ln_table_job_new(L, size, between);
    l->between = between;
    luaL_checkstack(L, LUA_MINSTACK, NULL);
    while (lua_gettop(L) < LN_LIST_IS_LEAF)
        lua_newtable(L);
    lua_pushvalue(L, LN_JOB_STATE);
    (void)find_or_append(L, l);
    lua_pop(L, 1);
    return l;
}

/* ---- a listing alone */

static void set_list(lua_State *L, const char *name, int index) {
    lua_pushvalue(L, index);
    lua_setfield(L, -2, name);
}

static void next_or_finish(lua_State *L, struct ln_table_job *job) {
    struct ln_listing *l = (struct ln_listing *)job;
    if (l->number < l->last) {
        ln_listing_next(L, l);
        return;
    }
    lua_newtable(L);
    set_list(L, "tables", LN_LIST_TABLES);
    set_list(L, "numbers", LN_LIST_NUMBERS);
    set_list(L, "levels", LN_LIST_LEVELS);
    set_list(L, "is_leaf", LN_LIST_IS_LEAF);
    job->results = 1;
    job->step = NULL;
}

int ln_table_list(lua_State *L) {
    (void)ln_listing_new(L, sizeof(struct ln_listing), next_or_finish);
    return ln_table_job_run(L);
}
