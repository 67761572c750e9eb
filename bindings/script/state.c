/* A state: its memory, compiled scripts, a run and its bounds. */
#include "state.h"
#include "resp.h"

#include <stdio.h>
#include <stdlib.h>
#include <string.h>

enum {
    COUNT = 1000, /* instructions between two looks at the steps */
    MIB = 1 << 20,
    LONG_STRING = 1000,
    BYTES_A_STEP = 16, /* that are copied in the time of an instruction */
    GARBAGE = MIB,     /* that is left between runs */
};

/* In a state that has run others, and in a new one: there, a script that was just within the lower
 * ones is well within the higher ones, whatever garbage there was. */
static const size_t crowded_memory = (size_t)48 * MIB, crowded_volume = (size_t)512 * MIB,
                    most_memory = (size_t)256 * MIB, most_volume = (size_t)2048 * MIB;

/* What Lua 5.1 and cjson know as stderr and stdout (bindings.cmake): for a panic, which there is
 * none of. */
FILE *ln_script_stderr, *ln_script_stdout, *ln_script_stdin;

/* ---- memory and steps */

static void raise_end(lua_State *L) {
    static const char killed[] = "Script killed by user with SCRIPT KILL...";
    if (ln_script_of(L)->end == LN_SCRIPT_KILLED)
        ln_script_push_error(L, killed, sizeof killed - 1);
    else
        lua_pushliteral(L, "the script has to end");
    lua_error(L);
}

static void on_count(lua_State *L, lua_Debug *ar) {
    struct ln_script *s = ln_script_of(L);
    (void)ar;
    if (s->run && s->end == LN_SCRIPT_DONE) {
        if (s->volume > GARBAGE && !s->collects) {
            s->collects = true;
            (void)lua_gc(L, LUA_GCRESTART, 0);
        }
        s->run->steps -= COUNT;
        if (s->run->steps <= 0)
            ln_script_exhaust(L, LN_SCRIPT_STEPS);
        else
            ln_script_look_at_slice(L);
        if (s->end == LN_SCRIPT_DONE)
            return;
    }
    lua_sethook(L, on_count, LUA_MASKCOUNT, 1); /* in other coroutines, too */
    raise_end(L);
}

void ln_script_exhaust(lua_State *L, enum ln_script_end end) {
    struct ln_script *s = ln_script_of(L);
    if (s->end == LN_SCRIPT_DONE)
        s->end = end;
    lua_sethook(L, on_count, LUA_MASKCOUNT, 1);
}

void ln_script_restart_count(lua_State *L) {
    if (ln_script_of(L)->end == LN_SCRIPT_DONE)
        lua_sethook(L, on_count, LUA_MASKCOUNT, COUNT);
}

void ln_script_spend(lua_State *L, size_t steps) {
    struct ln_script *s = ln_script_of(L);
    if (!s->run)
        return;
    s->run->steps -= (int64_t)steps;
    if (s->run->steps <= 0)
        ln_script_exhaust(L, LN_SCRIPT_STEPS);
    else if (s->slices && s->end == LN_SCRIPT_DONE)
        ln_script_look_at_slice(L);
    if (s->end != LN_SCRIPT_DONE)
        raise_end(L);
}

/* Lua makes each string with this, those of `..` and of its libraries, too: the linker has us
 * called in its place. What is copied takes steps, whether or not there is such a string already.
 */
void *__real_luaS_newlstr(lua_State *L, const char *text, size_t len);  /* NOLINT */
void *__wrap_luaS_newlstr(lua_State *L, const char *text, size_t len);  /* NOLINT */
void *__wrap_luaS_newlstr(lua_State *L, const char *text, size_t len) { /* NOLINT */
    if (len >= LONG_STRING) {
        const struct ln_script *s = ln_script_of(L);
        if (s->run && (s->run->steps -= (int64_t)(len / BYTES_A_STEP)) <= 0)
            ln_script_exhaust(L, LN_SCRIPT_STEPS);
    }
    return __real_luaS_newlstr(L, text, len);
}

static void *allocate(void *context, void *old, size_t old_size, size_t size) {
    struct ln_script *s = context;
    if (size == 0) {
        ln_pool_free(&s->pool, old, old_size);
        s->memory -= old_size;
        return NULL;
    }
    if (size > old_size && s->run) {
        s->volume += size - old_size;
        if (s->memory - old_size + size > s->limit || s->volume > s->most_volume) {
            ln_script_exhaust(s->L, s->used ? LN_SCRIPT_CROWDED : LN_SCRIPT_MEMORY);
            return NULL;
        }
    }
    void *fresh = ln_pool_resize(&s->pool, old, old_size, size);
    if (!fresh && size <= old_size)
        return old; /* Lua relies on it */
    if (fresh)
        s->memory += size - old_size;
    return fresh;
}

struct ln_script *ln_script_of(lua_State *L) {
    void *context;
    (void)lua_getallocf(L, &context);
    return context;
}

size_t ln_script_memory(const struct ln_script *s) {
    return s->memory;
}

/* ---- errors */

/* Tells where it was raised, as Redis does: `source` and `line` in a table with the error. */
static int handle(lua_State *L) {
    lua_Debug ar;
    bool known = lua_getstack(L, 1, &ar) && lua_getinfo(L, "Sl", &ar);
    if (known && strcmp(ar.what, "C") == 0)
        known = lua_getstack(L, 2, &ar) && lua_getinfo(L, "Sl", &ar);
    if (!lua_istable(L, 1)) {
        lua_newtable(L);
        lua_pushliteral(L, "ERR ");
        if (lua_isstring(L, 1))
            lua_pushvalue(L, 1);
        else if (lua_isboolean(L, 1))
            lua_pushstring(L, lua_toboolean(L, 1) ? "true" : "false");
        else
            lua_pushstring(L, luaL_typename(L, 1));
        lua_concat(L, 2);
        lua_setfield(L, -2, "err");
    } else {
        lua_pushvalue(L, 1);
    }
    if (known) {
        lua_pushliteral(L, "source");
        lua_pushstring(L, ar.source);
        lua_rawset(L, -3);
        lua_pushliteral(L, "line");
        lua_pushinteger(L, ar.currentline);
        lua_rawset(L, -3);
    }
    return 1;
}

static const char *field(lua_State *L, const char *name) {
    lua_pushstring(L, name);
    lua_rawget(L, 1);
    return lua_tostring(L, -1);
}

static bool is_listing(const struct ln_script_run *run) {
    return run->function && run->function[0] == '\0';
}

/* The reply for what the script has raised. */
static int put_failure(lua_State *L) {
    const struct ln_script *s = ln_script_of(L);
    const char *text;
    if (lua_istable(L, 1)) {
        const char *err = field(L, "err"), *source = field(L, "source"), *line = field(L, "line");
        if (!err)
            err = "ERR execution failure";
        if (is_listing(s->run))
            text = lua_pushfstring(L, "ERR Error registering functions: %s", err);
        else if (source && line)
            text = lua_pushfstring(L, "%s script: %s, on %s:%s.", err, s->run->name, source, line);
        else
            text = err;
    } else {
        const char *err = lua_tostring(L, 1);
        text = lua_pushfstring(L, "ERR Error running script %s, %s", s->run->name,
                               err ? err : "execution failure");
    }
    if (ln_resp_put_error(s->run->out, text, strlen(text)) != 0)
        return luaL_error(L, "no memory");
    return 0;
}

/* ---- scripts */

struct source {
    struct ln_script_word text;
    bool library;
};

static int load(lua_State *L) {
    const struct source *source = lua_touserdata(L, 1);
    const struct ln_script_word *text = &source->text;
    struct ln_script *s = ln_script_of(L);
    if (text->len > 0 && text->data[0] == LUA_SIGNATURE[0])
        return luaL_error(L, "bytecode is not permitted");
    if (luaL_loadbuffer(L, text->data, text->len,
                        source->library ? "@user_function" : "@user_script") != 0)
        return lua_error(L);
    if (source->library) {
        lua_rawgeti(L, LUA_REGISTRYINDEX, LN_SCRIPT_LIBRARY);
        (void)lua_setfenv(L, -2);
    }
    lua_rawseti(L, LUA_REGISTRYINDEX, s->next);
    lua_pushinteger(L, s->next++);
    return 1;
}

int ln_script_load(struct ln_script *s, const char *text, size_t len, bool library,
                   char error[LN_SCRIPT_TEXT]) {
    struct source source = {{text, len}, library};
    lua_State *L = s->L;
    int script = 0;
    lua_settop(L, 0);
    lua_rawgeti(L, LUA_REGISTRYINDEX, LN_SCRIPT_LOAD);
    lua_pushlightuserdata(L, &source);
    if (lua_pcall(L, 1, 1, 0) == 0) {
        script = (int)lua_tointeger(L, -1);
    } else {
        const char *why = lua_tostring(L, -1);
        strncpy(error, why ? why : "no memory", LN_SCRIPT_TEXT - 1);
        error[LN_SCRIPT_TEXT - 1] = '\0';
    }
    lua_settop(L, 0);
    return script;
}

void ln_script_unload(struct ln_script *s, int script) {
    lua_pushnil(s->L);
    lua_rawseti(s->L, LUA_REGISTRYINDEX, script); /* it is there, so this takes no memory */
}

/* ---- a run */

void ln_script_push_words(lua_State *L, size_t first, size_t count) {
    const struct ln_script *s = ln_script_of(L);
    lua_createtable(L, count < 1024 ? (int)count : 1024, 0);
    for (size_t i = 0; i < count; i++) {
        struct ln_script_word word = s->host->word(s->run->context, first + i);
        lua_pushlstring(L, word.data, word.len);
        lua_rawseti(L, -2, (int)i + 1);
    }
}

static int run_script(lua_State *L) {
    const struct ln_script *s = ln_script_of(L);
    const struct ln_script_run *run = s->run;
    bool library = run->function != NULL; /* its functions get them as their arguments */
    lua_rawgeti(L, LUA_REGISTRYINDEX, LN_SCRIPT_GLOBALS);
    if (library)
        lua_pushnil(L);
    else
        ln_script_push_words(L, run->first, run->keys);
    lua_setfield(L, -2, "KEYS");
    if (library)
        lua_pushnil(L);
    else
        ln_script_push_words(L, run->first + run->keys, run->count - run->keys);
    lua_setfield(L, -2, "ARGV");
    if (library) {
        ln_script_run_library(L);
    } else {
        lua_rawgeti(L, LUA_REGISTRYINDEX, run->script);
        lua_call(L, 0, 1);
    }
    ln_script_put_reply(L, run->out, run->protocol);
    return 0;
}

static void begin(struct ln_script *s, struct ln_script_run *run) {
    s->limit = s->memory + (s->used ? crowded_memory : most_memory);
    s->most_volume = s->used ? crowded_volume : most_volume;
    s->volume = 0;
    s->end = LN_SCRIPT_DONE;
    s->protocol = 2;
    s->registers = false;
    uint64_t seed = (run->seed ^ run->seed >> 30) * 0xbf58476d1ce4e5b9; /* neighbours begin apart */
    seed ^= seed >> 27;
    for (int i = 0; i < 3; i++)
        s->random[i] = (unsigned short)(seed >> 16 * i);
    s->run = run;
    s->collects = false;
    ln_script_restart_count(s->L);
}

static void finish(struct ln_script *s) {
    lua_State *L = s->L;
    ln_script_reset_kept(L);
    s->run = NULL;
    s->used = true;
    lua_sethook(L, NULL, 0, 0);
    lua_settop(L, 0);
    if (s->changed)
        ln_script_reset_cjson(L);
    if (s->memory > s->live + GARBAGE) {
        (void)lua_gc(L, LUA_GCCOLLECT, 0);
        s->live = s->memory;
    }
    if (s->collects)
        (void)lua_gc(L, LUA_GCSTOP, 0);
}

enum ln_script_end ln_script_run_through(struct ln_script *s, struct ln_script_run *run) {
    lua_State *L = s->L;
    size_t before = ln_buffer_len(run->out);
    begin(s, run);
    lua_settop(L, 0);
    lua_rawgeti(L, LUA_REGISTRYINDEX, LN_SCRIPT_HANDLER);
    lua_rawgeti(L, LUA_REGISTRYINDEX, LN_SCRIPT_MAIN);
    if (lua_pcall(L, 0, 0, 1) != 0 && (s->end == LN_SCRIPT_DONE || s->end == LN_SCRIPT_KILLED)) {
        ln_buffer_truncate(run->out, before);
        lua_rawgeti(L, LUA_REGISTRYINDEX, LN_SCRIPT_FAILURE);
        lua_insert(L, -2);
        if (lua_pcall(L, 1, 0, 0) != 0 && s->end == LN_SCRIPT_DONE)
            s->end = s->used ? LN_SCRIPT_CROWDED : LN_SCRIPT_MEMORY;
    }
    finish(s);
    return s->end;
}

/* ---- the state */

static int open_state(lua_State *L) {
    static const struct {
        int at;
        lua_CFunction function;
    } functions[] = {{LN_SCRIPT_MAIN, run_script},
                     {LN_SCRIPT_HANDLER, handle},
                     {LN_SCRIPT_FAILURE, put_failure},
                     {LN_SCRIPT_LOAD, load}};
    for (size_t i = 0; i < sizeof functions / sizeof *functions; i++) {
        lua_pushcfunction(L, functions[i].function);
        lua_rawseti(L, LUA_REGISTRYINDEX, functions[i].at);
    }
    lua_newtable(L);
    lua_rawseti(L, LUA_REGISTRYINDEX, LN_SCRIPT_KEPT);
    ln_script_open(L);
    return 0;
}

struct ln_script *ln_script_new(const struct ln_script_host *host, bool is_7_4, bool has_server) {
    struct ln_script *s = calloc(1, sizeof *s);
    if (!s)
        return NULL;
    ln_script_stderr = stderr;
    ln_script_stdout = stdout;
    s->host = host;
    s->is_7_4 = is_7_4;
    s->has_server = has_server;
    s->next = LN_SCRIPT_FIRST;
    ln_pool_open(&s->pool);
    s->L = lua_newstate(allocate, s);
    if (s->L && lua_cpcall(s->L, open_state, NULL) == 0) {
        (void)lua_gc(s->L, LUA_GCCOLLECT, 0);
        (void)lua_gc(s->L, LUA_GCSTOP,
                     0); /* most scripts are over before a collection would be worth it */
        s->live = s->memory;
        return s;
    }
    ln_script_free(s);
    return NULL;
}

void ln_script_free(struct ln_script *s) {
    if (!s)
        return;
    if (s->L)
        lua_close(s->L);
    ln_pool_close(&s->pool);
    free(s);
}
