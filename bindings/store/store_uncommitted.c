#include "store_uncommitted.h"

#include "error_stream.h"
#include "store_files.h"

#include <lauxlib.h>
#include <pthread.h>
#include <stdio.h>
#include <stdlib.h>

static _Thread_local LIST_HEAD(, ln_uncommitted) watched;

static void abandon_all(void) {
    while (!LIST_EMPTY(&watched))
        ln_uncommitted_abandon(LIST_FIRST(&watched));
}

static void add_exit_handler(void) {
    (void)atexit(abandon_all);
}

void ln_uncommitted_watch(lua_State *L, struct ln_uncommitted *u, struct ln_store *store,
                          bool at_exit) {
    static pthread_once_t once = PTHREAD_ONCE_INIT;
    *u = (struct ln_uncommitted){.store = store, .is_listed = at_exit};
    if (at_exit) {
        (void)pthread_once(&once, add_exit_handler);
        LIST_INSERT_HEAD(&watched, u, link);
    }
    luaL_where(L, 1);
    (void)snprintf(u->where, sizeof u->where, "%s", lua_tostring(L, -1));
    lua_pop(L, 1);
}

bool ln_uncommitted_end(struct ln_uncommitted *u) {
    /* A store with an applied index gets its writes back from its log. */
    bool loses = u->store && !u->has_failed && ln_store_applied(u->store) == 0 &&
                 ln_store_has_new_writes(u->store);
    if (u->is_listed)
        LIST_REMOVE(u, link);
    *u = (struct ln_uncommitted){0};
    return loses;
}

void ln_uncommitted_abandon(struct ln_uncommitted *u) {
    bool is_real = u->is_listed;
    char text[sizeof u->where + 128];
    (void)snprintf(text, sizeof text, "%sa store was left open: " LN_UNCOMMITTED, u->where);
    if (ln_uncommitted_end(u) && is_real)
        ln_error_stream_warn("%s", text);
}
