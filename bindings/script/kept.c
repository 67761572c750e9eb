/* Keeps the functions of a library between calls, so that a call does not cost as much as
 * registering all of them.
 *
 * Every call must still find the library as its text leaves it, because other members and replays
 * have not seen the same calls. A library's state is in upvalues and in tables:
 *
 * - Upvalues that a function can assign are set back after each call.
 * - A table cannot be set back, because its history decides the order of `pairs`. A write to one is
 *   noticed instead. The kept functions are then dropped, and from then on the function that wrote
 *   gets a library of its own at each call. */
#include "state.h"

#include <stdlib.h>
#include <string.h>

enum {
    FREE_STEPS = 1000000,  /* of a library; one that takes more is charged the rest, and not kept */
    MAX_VOLUME = 4 << 20,  /* bytes of a library that is kept */
    MAX_MEMORY = 64 << 20, /* of a state that keeps another one */
};

/* A library's record is a list of these. */
enum {
    TABLES = 1, /* struct ln_script_kept; nil: nothing is kept */
    FUNCTIONS,  /* by name */
    UPVALUES,   /* closure, number, value, … */
    WRITERS,    /* names of functions → true */
    LAST,       /* the name of the last function that used what is kept */
};

struct ln_script_kept {
    bool is_written;
    int upvalues; /* places in UPVALUES, whose values may be nil */
    size_t count;
    uintptr_t tables[]; /* sorted addresses */
};

/* ---- writes to tables */

static int compare_addresses(const void *a, const void *b) {
    uintptr_t x = *(const uintptr_t *)a, y = *(const uintptr_t *)b;
    return (x > y) - (x < y);
}

void ln_script_note_write(lua_State *L, const void *table) {
    struct ln_script_kept *kept = ln_script_of(L)->kept;
    uintptr_t address = (uintptr_t)table;
    if (kept && bsearch(&address, kept->tables, kept->count, sizeof address, compare_addresses))
        kept->is_written = true;
}

/* The interpreter and the C API write to tables with these two: the linker calls us instead. */
void *__real_luaH_set(lua_State *L, void *table, const void *key);  /* NOLINT */
void *__wrap_luaH_set(lua_State *L, void *table, const void *key);  /* NOLINT */
void *__wrap_luaH_set(lua_State *L, void *table, const void *key) { /* NOLINT */
    ln_script_note_write(L, table);
    return __real_luaH_set(L, table, key);
}

void *__real_luaH_setnum(lua_State *L, void *table, int key);  /* NOLINT */
void *__wrap_luaH_setnum(lua_State *L, void *table, int key);  /* NOLINT */
void *__wrap_luaH_setnum(lua_State *L, void *table, int key) { /* NOLINT */
    ln_script_note_write(L, table);
    return __real_luaH_setnum(L, table, key);
}

/* ---- assignments to upvalues, found in what lua_dump writes (ldump.c and lopcodes.h of 5.1) */

enum { HEADER_BYTES = 12, OPCODE_MASK = 0x3F, OP_SETUPVAL = 8 };

static void take(const char **at, void *value, size_t size) {
    memcpy(value, *at, size);
    *at += size;
}

static size_t take_count(const char **at) {
    int count;
    take(at, &count, sizeof count);
    return (size_t)count;
}

static void skip_string(const char **at) {
    size_t len;
    take(at, &len, sizeof len);
    *at += len;
}

static void skip_constants(const char **at) {
    for (size_t n = take_count(at); n > 0; n--) {
        char type = *(*at)++;
        if (type == LUA_TSTRING)
            skip_string(at);
        else if (type != LUA_TNIL)
            *at += type == LUA_TNUMBER ? sizeof(lua_Number) : 1;
    }
}

static void skip_debug_information(const char **at) {
    size_t lines = take_count(at);
    *at += lines * sizeof(int);
    for (size_t locals = take_count(at); locals > 0; locals--) {
        skip_string(at);
        *at += 2 * sizeof(int);
    }
    for (size_t upvalues = take_count(at); upvalues > 0; upvalues--)
        skip_string(at);
}

/* Whether a prototype, or one that is nested in it, assigns an upvalue. The parser bounds depth. */
static bool prototype_assigns(const char **at) { /* NOLINT(misc-no-recursion) */
    skip_string(at);
    *at += 2 * sizeof(int) + 4; /* lines; numbers of upvalues, parameters and registers; varargs */
    for (size_t n = take_count(at); n > 0; n--) {
        uint32_t instruction;
        take(at, &instruction, sizeof instruction);
        if ((instruction & OPCODE_MASK) == OP_SETUPVAL)
            return true;
    }
    skip_constants(at);
    for (size_t n = take_count(at); n > 0; n--)
        if (prototype_assigns(at))
            return true;
    skip_debug_information(at);
    return false;
}

static int append(lua_State *L, const void *bytes, size_t len, void *buffer) {
    (void)L;
    return ln_buffer_append(buffer, bytes, len);
}

/* Whether the function on top of the stack may assign an upvalue. One in C may. */
static bool may_assign(lua_State *L) {
    struct ln_buffer dump = {0};
    bool may = lua_dump(L, append, &dump) != 0;
    if (!may) {
        const char *at = ln_buffer_data(&dump) + HEADER_BYTES;
        may = prototype_assigns(&at);
    }
    ln_buffer_free(&dump);
    return may;
}

/* ---- what the functions can reach */

struct reach {
    int found; /* on the stack: a list of tables and functions, which is also a set of them */
    int upvalues;
    int found_count, upvalues_count;
    size_t tables;
};

/* Pops a value. */
static void reach(lua_State *L, struct reach *r) {
    if (lua_istable(L, -1) || lua_isfunction(L, -1)) {
        lua_pushvalue(L, -1);
        lua_rawget(L, r->found);
        bool is_new = lua_isnil(L, -1);
        lua_pop(L, 1);
        if (is_new) {
            r->tables += lua_istable(L, -1);
            lua_pushvalue(L, -1);
            lua_rawseti(L, r->found, ++r->found_count);
            lua_pushvalue(L, -1);
            lua_pushboolean(L, 1);
            lua_rawset(L, r->found);
        }
    }
    lua_pop(L, 1);
}

/* Of the table on top. A library cannot set metatables, so there are none to follow. */
static void reach_fields(lua_State *L, struct reach *r) {
    for (lua_pushnil(L); lua_next(L, -2);) {
        reach(L, r);
        lua_pushvalue(L, -1);
        reach(L, r);
    }
}

/* Of the function on top. */
static void reach_upvalues(lua_State *L, struct reach *r) {
    bool assigns = may_assign(L);
    for (int n = 1; lua_getupvalue(L, -1, n); n++) {
        if (assigns) {
            lua_pushvalue(L, -2);
            lua_rawseti(L, r->upvalues, ++r->upvalues_count);
            lua_pushinteger(L, n);
            lua_rawseti(L, r->upvalues, ++r->upvalues_count);
            lua_pushvalue(L, -1);
            lua_rawseti(L, r->upvalues, ++r->upvalues_count);
        }
        reach(L, r);
    }
}

/* Keeps the functions on top of the stack, which stay there. */
static struct ln_script_kept *keep(lua_State *L, int record) {
    int functions = lua_gettop(L);
    struct reach r = {.found = functions + 1, .upvalues = functions + 2};
    lua_newtable(L);
    lua_newtable(L);
    lua_pushvalue(L, functions);
    reach_fields(L, &r);
    lua_pop(L, 1);
    for (int i = 1; i <= r.found_count; i++, lua_pop(L, 1)) {
        lua_rawgeti(L, r.found, i);
        (lua_istable(L, -1) ? reach_fields : reach_upvalues)(L, &r);
    }
    struct ln_script_kept *kept = lua_newuserdata(L, sizeof *kept + r.tables * sizeof(uintptr_t));
    *kept = (struct ln_script_kept){.upvalues = r.upvalues_count};
    for (int i = 1; i <= r.found_count; i++, lua_pop(L, 1)) {
        lua_rawgeti(L, r.found, i);
        if (lua_istable(L, -1))
            kept->tables[kept->count++] = (uintptr_t)lua_topointer(L, -1);
    }
    qsort(kept->tables, kept->count, sizeof *kept->tables, compare_addresses);
    lua_rawseti(L, record, TABLES); /* the record has room for these, so none of them raises */
    lua_rawseti(L, record, UPVALUES);
    lua_pop(L, 1);
    lua_pushvalue(L, functions);
    lua_rawseti(L, record, FUNCTIONS);
    return kept;
}

/* ---- calls */

static int push_record(lua_State *L, int script) {
    lua_rawgeti(L, LUA_REGISTRYINDEX, LN_SCRIPT_KEPT);
    lua_rawgeti(L, -1, script);
    if (lua_isnil(L, -1)) {
        lua_pop(L, 1);
        lua_createtable(L, LAST, 0);
        lua_newtable(L);
        lua_rawseti(L, -2, WRITERS);
        lua_pushvalue(L, -1);
        lua_rawseti(L, -3, script);
    }
    return lua_gettop(L);
}

/* What is kept and unchanged, or NULL. */
static struct ln_script_kept *find_kept(lua_State *L, int record) {
    lua_rawgeti(L, record, TABLES);
    struct ln_script_kept *kept = lua_touserdata(L, -1);
    if (kept && kept->is_written) {
        lua_rawgeti(L, record, WRITERS);
        lua_rawgeti(L, record, LAST);
        lua_pushboolean(L, 1);
        lua_rawset(L, -3);
        for (int field = TABLES; field <= UPVALUES; field++) {
            lua_pushnil(L);
            lua_rawseti(L, record, field);
        }
        kept = NULL;
    }
    lua_settop(L, record);
    return kept;
}

/* Pushes fresh functions. Afterwards the run has the same steps as with kept ones. */
static struct ln_script_kept *evaluate(lua_State *L, int record, bool may_keep) {
    struct ln_script *s = ln_script_of(L);
    int64_t steps = s->run->steps;
    s->run->steps += FREE_STEPS;
    ln_script_evaluate_library(L);
    if (s->run->steps < steps)
        return NULL;
    s->run->steps = steps;
    ln_script_restart_count(L);
    return may_keep && s->volume <= MAX_VOLUME && s->memory <= MAX_MEMORY ? keep(L, record) : NULL;
}

void ln_script_push_functions(lua_State *L) {
    struct ln_script *s = ln_script_of(L);
    int record = push_record(L, s->run->script);
    struct ln_script_kept *kept = find_kept(L, record);
    lua_pushstring(L, s->run->function);
    lua_rawgeti(L, record, WRITERS);
    lua_pushvalue(L, record + 1);
    lua_rawget(L, -2);
    bool writes = lua_toboolean(L, -1);
    if (kept && !writes)
        lua_rawgeti(L, record, FUNCTIONS);
    else
        kept = evaluate(L, record, !writes);
    if (kept) {
        lua_pushvalue(L, record + 1);
        lua_rawseti(L, record, LAST);
        s->kept = kept;
    }
}

void ln_script_reset_kept(lua_State *L) {
    struct ln_script *s = ln_script_of(L);
    int top = lua_gettop(L), count = s->kept ? s->kept->upvalues : 0;
    s->kept = NULL;
    if (count == 0)
        return;
    lua_rawgeti(L, push_record(L, s->run->script), UPVALUES);
    for (int i = 1; i <= count; i += 3) {
        lua_rawgeti(L, -1, i);
        lua_rawgeti(L, -2, i + 1);
        lua_rawgeti(L, -3, i + 2);
        (void)lua_setupvalue(L, -3, (int)lua_tointeger(L, -2));
        lua_pop(L, 2);
    }
    lua_settop(L, top);
}
