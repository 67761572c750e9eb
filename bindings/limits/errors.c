/* Counts the errors that scripts raise, by line, for the prompt's errors(). It runs before Lua
 * unwinds the stack, whoever catches the error, and allocates nothing in the caller's Lua state. */
#include "probe.h"

#include <lauxlib.h>
#include <string.h>
#include <time.h>

enum {
    MAX_PLACES = 100,
    MAX_LEVELS = 16,    /* of lunode's frames above the script's */
    MAX_EXAMPLES = 100, /* in one second */
};

struct place {
    const char *source; /* see ln_probe_keep */
    int line;
    lua_Integer count;
    time_t last;
};

static _Thread_local struct {
    bool is_listening, has_seen_throw;
    struct place places[MAX_PLACES];
    struct place *latest;
    int count;
    time_t second;
    int examples; /* in that second */
    /* The last error, and the Lua code that has raised it. Never dereferenced. */
    const void *value, *source;
    int line;
    bool is_repeatable; /* that code is the script's, at `latest`, and has called `error` */
} errors;

static bool is_at(const struct place *place, const lua_Debug *ar) {
    return place->line == ar->currentline && strcmp(place->source, ar->source + 1) == 0;
}

/* A new place replaces the one that has been quiet for longest. */
static struct place *find_place(const lua_Debug *ar) {
    struct place *oldest = errors.places, *end = errors.places + errors.count;
    for (struct place *place = errors.places; place < end; place++) {
        if (is_at(place, ar))
            return place;
        if (place->last < oldest->last)
            oldest = place;
    }
    const char *source = ln_probe_keep(ar->source + 1);
    if (!source)
        return NULL;
    struct place *place = errors.count < MAX_PLACES ? &errors.places[errors.count++] : oldest;
    *place = (struct place){.source = source, .line = ar->currentline};
    return place;
}

/* Finds the innermost frame of a script, and returns its level. -1: the error is lunode's own,
 * because no script is running, or because lunode has a pcall in between. `raiser` and `line` get
 * the innermost frame of Lua code. */
static int find_script(lua_State *L, lua_Debug *ar, const void **raiser, int *line) {
    bool is_protected = false;
    for (int level = 0; level < MAX_LEVELS && lua_getstack(L, level, ar); level++) {
        (void)lua_getinfo(L, level == 0 ? "l" : "Sl", ar); /* most errors come from `error` */
        if (ar->currentline < 0) {
            is_protected = level > 0;
            continue;
        }
        if (level == 0)
            (void)lua_getinfo(L, "S", ar);
        if (!*raiser) {
            *raiser = ar->source;
            *line = ar->currentline;
        }
        if (ln_probe_is_script(ar->source))
            return level;
        if (is_protected)
            break;
    }
    return -1;
}

/* lunode raises errors again after its cleanup. */
static bool is_raised_again(lua_State *L, const void *raiser, int line) {
    return lua_topointer(L, -1) == errors.value && (raiser != errors.source || line != errors.line);
}

/* A signal, such as a task's cancellation, is no error even if the script passes it on. */
static bool is_signal(lua_State *L) {
    if (!lua_istable(L, -1) || !lua_checkstack(L, 2) ||
        luaL_getmetafield(L, -1, "__signal") == LUA_TNIL)
        return false;
    lua_pop(L, 1);
    return true;
}

struct example {
    lua_State *thread;
    int level;
};

/* The listener's arguments: the index of the place, the thread, the level and the error. */
static int push_example(lua_State *L) {
    const struct example *example = lua_touserdata(L, 1);
    lua_pushinteger(L, errors.latest - errors.places + 1);
    lua_pushthread(example->thread);
    lua_pushinteger(example->thread, example->level);
    lua_pushvalue(example->thread, -3);
    lua_xmove(example->thread, L, 3);
    return 4;
}

/* The fast path for errors as control flow: the same call has raised again within a second. */
static bool is_repeat(lua_State *L) {
    lua_Debug ar;
    return errors.is_repeatable && lua_gettop(L) == 1 && lua_getstack(L, 1, &ar) &&
           lua_getinfo(L, "Sl", &ar) && ar.source == errors.source &&
           ar.currentline == errors.line && errors.latest->last == time(NULL);
}

static __attribute__((noinline)) void record(lua_State *L) {
    errors.has_seen_throw = true;
    lua_Debug ar;
    const void *raiser = NULL;
    int line = 0, level = errors.is_listening ? find_script(L, &ar, &raiser, &line) : -1;
    if (level < 0 || (raiser != ar.source && is_raised_again(L, raiser, line)))
        return;
    errors.value = lua_topointer(L, -1);
    errors.source = raiser;
    errors.line = line;
    if (!errors.latest || !is_at(errors.latest, &ar))
        errors.latest = find_place(&ar);
    struct place *place = errors.latest;
    errors.is_repeatable = place && level == 1 && raiser == ar.source;
    if (!place)
        return;
    time_t now = time(NULL), before = place->last;
    place->count++;
    place->last = now;
    if (now == before)
        return;
    errors.examples = now == errors.second ? errors.examples + 1 : 1;
    errors.second = now;
    /* Only push_example's three slots: after a stack overflow, the collector may have taken back
     * the room that Lua adds for the error. */
    if (errors.examples <= MAX_EXAMPLES && lua_checkstack(L, 3))
        (void)ln_probe_notify(L, &errors, push_example, &(struct example){L, level});
}

void ln_errors_record(lua_State *L) {
    if (is_signal(L))
        return;
    if (is_repeat(L)) {
        errors.value = lua_topointer(L, 1);
        errors.latest->count++;
    } else {
        record(L);
    }
}

int ln_errors_watch(lua_State *L) {
    ln_probe_listen(L, &errors, 1);
    errors.is_listening = true;
    return 0;
}

int ln_errors_get(lua_State *L) {
    lua_Integer index = luaL_checkinteger(L, 1);
    if (!errors.has_seen_throw)
        return luaL_error(L, "only the lunode binary records errors, and not a stock lua5.4");
    if (index < 1 || index > errors.count)
        return 0;
    const struct place *place = &errors.places[index - 1];
    lua_pushfstring(L, "%s:%d", place->source, place->line);
    lua_pushinteger(L, place->count);
    lua_pushinteger(L, place->last);
    return 3;
}
