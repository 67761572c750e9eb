/* resp.grammar: the parser of a command's arguments. lunode.kv.grammar describes the notation, and
 * compiles it to the list of items that this file takes. */
#include "resp_value.h"
#include "view.h"

#include <string.h>
#include <strings.h>

enum { ARGS = 1, FIRST, CONTEXT };         /* of a parser; its results follow */
enum { GRAMMAR = 1, ITEMS, SYNTAX_ERROR }; /* its upvalues */
enum { MAX_ITEMS = 48, MAX_VIEWS = 2 };

enum kind { STRING, VIEW, INTEGER, CALL, SIGN, EACH, ENCODED, TOKEN, FLAG, REST };

/* Each TOKEN or FLAG is followed by its values. Positional values come before and after these. */
struct item {
    enum kind kind;
    int result;        /* the stack index of its value; a FLAG's value is its text */
    const char *token; /* ITEMS keeps it */
    size_t len, values;
    uint64_t excluded; /* the items that must not have come before it, as bits */
    int64_t min, max;
};

struct grammar {
    int count, top, trailing; /* the first item after the options */
    struct item items[];
};

struct parser {
    lua_State *L;
    const struct grammar *grammar;
    struct ln_view_list list; /* without spans if ARGS is no view of a list */
    size_t at;
    int views;
};

static const char *peek(const struct parser *p, size_t *len) {
    if (!p->list.spans)
        return ln_word_at(p->L, ARGS, p->at, len);
    *len = p->list.spans[p->at].len;
    return p->list.base + p->list.spans[p->at].off;
}

/* Pushes the Lua value that item i has: its token, its function, or an error. */
static void push_own(lua_State *L, int i, int which) {
    lua_rawgeti(L, lua_upvalueindex(ITEMS), 2 * i + which);
}

static void add_head(luaL_Buffer *b, char type, size_t count) {
    char head[1 + LN_RESP_INTEGER] = {type};
    luaL_addlstring(b, head, 1 + ln_resp_format_integer((int64_t)count, head + 1));
    luaL_addlstring(b, "\r\n", 2);
}

void ln_resp_push_encoded(lua_State *L, size_t first, size_t count) {
    luaL_Buffer b;
    luaL_buffinit(L, &b);
    add_head(&b, '*', count - first);
    for (size_t i = first, len; i < count; i++) {
        const char *word = ln_word_at(L, ARGS, i, &len);
        add_head(&b, '$', len);
        luaL_addlstring(&b, word, len);
        luaL_addlstring(&b, "\r\n", 2);
    }
    luaL_pushresult(&b);
}

/* Converts the next argument as item i says. */
static void take(struct parser *p, int i) {
    lua_State *L = p->L;
    const struct item *item = &p->grammar->items[i];
    size_t len;
    const char *word = peek(p, &len);
    if (item->kind == SIGN && (len != 1 || !memchr("=~", *word, 2) || p->at + 1 == p->list.count))
        return;
    for (size_t k = 1; item->kind == EACH && k <= lua_rawlen(L, CONTEXT); k++, p->at++) {
        push_own(L, i, 1);
        word = peek(p, &len);
        lua_pushlstring(L, word, len);
        lua_rawgeti(L, CONTEXT, (lua_Integer)k);
        lua_call(L, 2, 0);
    }
    if (item->kind == EACH)
        return;
    if (item->kind == CALL)
        push_own(L, i, 1);
    if (item->kind == ENCODED) {
        ln_resp_push_encoded(L, p->at, p->list.count);
        lua_pushinteger(L, (lua_Integer)(p->list.count - p->at));
        lua_replace(L, item->result + 1);
        p->at = p->list.count - 1;
    } else if (item->kind == INTEGER) {
        int64_t n = 0;
        bool is_integer = ln_resp_parse_integer(word, word + len, &n);
        if (!is_integer || n < item->min || n > item->max) {
            push_own(L, i, is_integer ? 2 : 1);
            lua_error(L);
        }
        lua_pushinteger(L, n);
    } else if (lua_istable(L, ARGS)) {
        lua_rawgeti(L, ARGS, (lua_Integer)p->at + 1);
    } else if (item->kind == VIEW && p->list.spans && p->views < MAX_VIEWS) {
        ln_view_push(L, ln_view_place(L, ARGS) + ++p->views, word, len);
    } else {
        lua_pushlstring(L, word, len);
    }
    if (item->kind == CALL) {
        lua_pushvalue(L, CONTEXT);
        lua_call(L, 2, 1);
    }
    lua_replace(L, item->result);
    p->at++;
}

/* The option that the next argument begins, or -1. */
static int find_option(const struct parser *p, int first, uint64_t seen) {
    size_t len;
    const char *word = peek(p, &len);
    for (int i = first; i < p->grammar->count; i++) {
        const struct item *item = &p->grammar->items[i];
        if (!item->token || item->len != len || strncasecmp(item->token, word, len) != 0)
            continue;
        enum kind next = item->values > 0 ? item[1].kind : STRING;
        size_t needed = next == EACH ? lua_rawlen(p->L, CONTEXT) : item->values - (next == SIGN);
        if (p->at + needed >= p->list.count)
            return -1;
        if (!(seen & item->excluded))
            return i;
        push_own(p->L, i, 2); /* the error of a conflict, if it has one */
        return lua_isnil(p->L, -1) ? (lua_pop(p->L, 1), -1) : lua_error(p->L);
    }
    return -1;
}

static int parse(lua_State *L) {
    const struct grammar *g = lua_touserdata(L, lua_upvalueindex(GRAMMAR));
    struct parser p = {.L = L, .grammar = g};
    if (!ln_view_test_list(L, ARGS, &p.list)) {
        if (lua_islightuserdata(L, ARGS) && g->count > 0 && g->items[0].kind == VIEW) { /* alone */
            lua_settop(L, ARGS);
            return 1;
        }
        p.list.count = lua_isnil(L, ARGS) ? 0 : ln_count_words(L, ARGS);
    }
    p.at = (size_t)luaL_optinteger(L, FIRST, 1) - 1;
    lua_settop(L, CONTEXT);
    luaL_checkstack(L, g->top + LUA_MINSTACK, NULL);
    lua_settop(L, g->top);
    int options = 0, i;
    for (; options < g->count && g->items[options].kind < TOKEN && p.at < p.list.count; options++)
        take(&p, options);
    for (uint64_t seen = 0; p.at < p.list.count && (i = find_option(&p, options, seen)) >= 0;) {
        seen |= (uint64_t)1 << i;
        p.at++;
        if (g->items[i].kind == FLAG) {
            push_own(L, i, 1);
            lua_replace(L, g->items[i].result);
        }
        for (size_t k = 1; k <= g->items[i].values; k++)
            take(&p, i + (int)k);
    }
    for (i = g->trailing; i < g->count && g->items[i].kind != REST && p.at < p.list.count; i++)
        take(&p, i);
    if (p.at >= p.list.count)
        return g->top - CONTEXT;
    if (g->count == 0 || g->items[g->count - 1].kind != REST) {
        lua_pushvalue(L, lua_upvalueindex(SYNTAX_ERROR));
        return lua_error(L);
    }
    ln_push_words(L, ARGS, ARGS);
    lua_pushinteger(L, (lua_Integer)p.at + 1);
    return g->top + 2 - CONTEXT;
}

static lua_Integer field(lua_State *L, const char *name, lua_Integer fallback) {
    lua_getfield(L, -1, name);
    lua_Integer n = luaL_optinteger(L, -1, fallback);
    lua_pop(L, 1);
    return n;
}

/* Reads the item on top of the stack, and puts its Lua values into the list at `own`. */
static void read_item(lua_State *L, struct grammar *g, int i, int own) {
    static const char *const kinds[] = {"string",  "view",  "integer", "call", "sign", "each",
                                        "encoded", "token", "flag",    "rest", NULL};
    struct item *item = &g->items[i];
    lua_Integer result = field(L, "result", 0), values = field(L, "values", 0);
    *item = (struct item){.result = CONTEXT + (int)result, .values = (size_t)values};
    item->excluded = (uint64_t)field(L, "excluded", 0);
    item->min = field(L, "min", INT64_MIN);
    item->max = field(L, "max", INT64_MAX);
    luaL_argcheck(L, result >= 0 && result <= MAX_ITEMS && values >= 0 && values < g->count - i, 1,
                  "an item is out of range");
    g->top = item->result > g->top ? item->result : g->top;
    lua_getfield(L, -1, "kind");
    item->kind = (enum kind)luaL_checkoption(L, -1, NULL, kinds);
    g->top += item->kind == ENCODED; /* its count */
    lua_rawgeti(L, -2, 2);
    lua_rawseti(L, own, 2 * i + 2);
    lua_rawgeti(L, -2, 1);
    if (item->kind == TOKEN || item->kind == FLAG) {
        item->token = luaL_checklstring(L, -1, &item->len);
        g->trailing = i + 1 + (int)values;
    }
    lua_rawseti(L, own, 2 * i + 1);
}

int ln_resp_grammar(lua_State *L) {
    luaL_checktype(L, 1, LUA_TTABLE);
    size_t count = lua_rawlen(L, 1);
    luaL_argcheck(L, count <= MAX_ITEMS, 1, "at most 48 items expected");
    lua_settop(L, 2);
    struct grammar *g = lua_newuserdatauv(L, sizeof *g + count * sizeof *g->items, 0);
    *g = (struct grammar){.count = (int)count, .top = CONTEXT, .trailing = (int)count};
    lua_createtable(L, 2 * g->count, 0);
    for (int i = 0; i < g->count; i++) {
        luaL_argcheck(L, lua_rawgeti(L, 1, i + 1) == LUA_TTABLE, 1, "a list of tables expected");
        read_item(L, g, i, 4);
        lua_settop(L, 4);
    }
    lua_pushvalue(L, 2);
    lua_pushcclosure(L, parse, SYNTAX_ERROR);
    return 1;
}
