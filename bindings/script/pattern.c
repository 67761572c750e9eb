/* string.find, match, gmatch, gfind, gsub: Lua's patterns, whose steps count. Those of the
 * library go on for hours with some patterns, and no hook is called meanwhile.
 *
 * The matcher follows the structure of Lua's lstrlib.c: see share/debian/copyright.
 * This file is built twice: for the Lua 5.1 of EVAL, and for the Lua 5.4 of services. */
#include <lua.h>

#define IS_51 (LUA_VERSION_NUM == 501)
#if IS_51
#include "state.h"
#define spend ln_script_spend
#else
#include "../limits/meter.h"
#define spend ln_meter_spend
#endif

#include <assert.h>
#include <ctype.h>
#include <stdbool.h>
#include <string.h>

enum {
    CAPTURES = 32,
    DEPTH = 1000, /* of items with a repetition or a capture behind each other */
    LOOK = 1000,  /* steps between two looks at what is left */
    OPEN = -1,    /* the length of a capture that has not ended */
    PLACE = -2,   /* of (), which is a position */
};

struct match {
    lua_State *L;
    const char *text, *end, *pattern_end;
    size_t steps;
    int depth, count;
    struct {
        const char *at;
        ptrdiff_t len;
    } captures[CAPTURES];
};

static const char *match_here(struct match *m, const char *s, const char *p);

static void step(struct match *m) {
    if (++m->steps % LOOK == 0)
        spend(m->L, (size_t)2 * LOOK);
}

/* ---- one character */

static bool is_of(int c, int class) {
    bool is;
    switch (tolower(class)) {
    case 'a':
        is = isalpha(c);
        break;
    case 'c':
        is = iscntrl(c);
        break;
    case 'd':
        is = isdigit(c);
        break;
    case 'g':
        if (IS_51)
            return class == c;
        is = isgraph(c);
        break;
    case 'l':
        is = islower(c);
        break;
    case 'p':
        is = ispunct(c);
        break;
    case 's':
        is = isspace(c);
        break;
    case 'u':
        is = isupper(c);
        break;
    case 'w':
        is = isalnum(c);
        break;
    case 'x':
        is = isxdigit(c);
        break;
    case 'z':
        is = c == 0;
        break;
    default:
        return class == c;
    }
    return is != (isupper(class) != 0);
}

/* Past the item that begins at p: a character, an escape, or a set. */
static const char *past_item(const struct match *m, const char *p) {
    if (*p == '%') {
        if (p + 1 == m->pattern_end)
            luaL_error(m->L, "malformed pattern (ends with '%%')");
        return p + 2;
    }
    if (*p != '[')
        return p + 1;
    p += p[1] == '^' ? 2 : 1;
    do { /* a ] right at the start is one of the set */
        if (p == m->pattern_end)
            luaL_error(m->L, "malformed pattern (missing ']')");
        p += *p == '%' && p + 1 < m->pattern_end ? 2 : 1;
    } while (*p != ']');
    return p + 1;
}

/* p: at its [; last: at its ]. */
static bool is_in_set(int c, const char *p, const char *last) {
    bool wanted = p[1] != '^';
    p += wanted ? 1 : 2;
    while (p < last) {
        if (*p == '%') {
            if (is_of(c, (unsigned char)p[1]))
                return wanted;
            p += 2;
        } else if (p[1] == '-' && p + 2 < last) {
            if ((unsigned char)p[0] <= c && c <= (unsigned char)p[2])
                return wanted;
            p += 3;
        } else if ((unsigned char)*p++ == c) {
            return wanted;
        }
    }
    return !wanted;
}

static bool is_item(const struct match *m, const char *s, const char *p, const char *past) {
    if (s >= m->end)
        return false;
    int c = (unsigned char)*s;
    switch (*p) {
    case '.':
        return true;
    case '%':
        return is_of(c, (unsigned char)p[1]);
    case '[':
        return is_in_set(c, p, past - 1);
    default:
        return (unsigned char)*p == c;
    }
}

/* ---- repetitions */

/* As many as there are, then fewer. */
static const char *match_most(struct match *m, const char *s, const char *p, const char *past) {
    ptrdiff_t count = 0;
    for (; is_item(m, s + count, p, past); count++)
        step(m);
    for (; count >= 0; count--) {
        const char *found = match_here(m, s + count, past + 1);
        if (found)
            return found;
    }
    return NULL;
}

/* None, then more. */
static const char *match_least(struct match *m, const char *s, const char *p, const char *past) {
    for (;; s++) {
        const char *found = match_here(m, s, past + 1);
        if (found || !is_item(m, s, p, past))
            return found;
    }
}

/* ---- captures */

static const char *open_capture(struct match *m, const char *s, const char *p, ptrdiff_t len) {
    if (m->count == CAPTURES)
        luaL_error(m->L, "too many captures");
    m->captures[m->count].at = s;
    m->captures[m->count].len = len;
    m->count++;
    const char *found = match_here(m, s, p);
    if (!found)
        m->count--;
    return found;
}

static const char *close_capture(struct match *m, const char *s, const char *p) {
    int i = m->count - 1;
    while (i >= 0 && m->captures[i].len != OPEN)
        i--;
    if (i < 0)
        luaL_error(m->L, "invalid pattern capture");
    m->captures[i].len = s - m->captures[i].at;
    const char *found = match_here(m, s, p);
    if (!found)
        m->captures[i].len = OPEN;
    return found;
}

/* %1: what a capture has matched comes again. */
static const char *past_repeated(struct match *m, const char *s, int digit) {
    int i = digit - '1';
    if (i < 0 || i >= m->count || m->captures[i].len == OPEN)
        luaL_error(m->L, "invalid capture index");
    if (!IS_51 && m->captures[i].len == PLACE)
        return NULL;
    size_t len = m->captures[i].len > 0 ? (size_t)m->captures[i].len : 0;
    spend(m->L, len / 16);
    return (size_t)(m->end - s) >= len && memcmp(m->captures[i].at, s, len) == 0 ? s + len : NULL;
}

/* %bxy */
static const char *past_balanced(struct match *m, const char *s, const char *p) {
    if (p + 1 >= m->pattern_end)
        luaL_error(m->L, "unbalanced pattern");
    if (s >= m->end || *s != p[0])
        return NULL;
    size_t open = 1;
    while (++s < m->end) {
        step(m);
        if (*s == p[1]) {
            if (--open == 0)
                return s + 1;
        } else if (*s == p[0]) {
            open++;
        }
    }
    return NULL;
}

/* %f[set]: between a character that is not of the set and one that is. */
static bool is_frontier(const struct match *m, const char *s, const char *p, const char *past) {
    int before = s == m->text ? 0 : (unsigned char)s[-1],
        here = s == m->end ? 0 : (unsigned char)*s;
    return !is_in_set(before, p, past - 1) && is_in_set(here, p, past - 1);
}

/* ---- matching */

/* Items that need no way back: goes on to the next as long as there are such. */
static const char *match_items(struct match *m, const char *s, const char *p) {
    while (p < m->pattern_end) {
        step(m);
        if (*p == '(')
            return p[1] == ')' ? open_capture(m, s, p + 2, PLACE) : open_capture(m, s, p + 1, OPEN);
        if (*p == ')')
            return close_capture(m, s, p + 1);
        if (*p == '$' && p + 1 == m->pattern_end)
            return s == m->end ? s : NULL;
        if (*p == '%' && (p[1] == 'b' || isdigit((unsigned char)p[1]))) {
            s = p[1] == 'b' ? past_balanced(m, s, p + 2) : past_repeated(m, s, p[1]);
            p += p[1] == 'b' ? 4 : 2;
            if (!s)
                return NULL;
            continue;
        }
        if (*p == '%' && p[1] == 'f') {
            p += 2;
            if (*p != '[')
                luaL_error(m->L, "missing '[' after '%%f' in pattern");
            const char *past = past_item(m, p);
            if (!is_frontier(m, s, p, past))
                return NULL;
            p = past;
            continue;
        }
        const char *past = past_item(m, p);
        if (*past == '*')
            return match_most(m, s, p, past);
        if (*past == '-')
            return match_least(m, s, p, past);
        bool is = is_item(m, s, p, past);
        if (*past == '+')
            return is ? match_most(m, s + 1, p, past) : NULL;
        if (*past == '?') {
            const char *found = is ? match_here(m, s + 1, past + 1) : NULL;
            if (found)
                return found;
            p = past + 1;
            continue;
        }
        if (!is)
            return NULL;
        s++;
        p = past;
    }
    return s;
}

/* The end of the match of pattern p at s, or NULL. */
static const char *match_here(struct match *m, const char *s, const char *p) {
    if (++m->depth > DEPTH)
        luaL_error(m->L, "pattern too complex");
    const char *found = match_items(m, s, p);
    m->depth--;
    return found;
}

static const char *match_at(struct match *m, const char *s, const char *p) {
    assert(s != NULL);
    m->count = m->depth = 0;
    step(m);
    return match_here(m, s, p);
}

/* ---- results */

static void push_capture(const struct match *m, int i, const char *s, const char *end) {
    if (i >= m->count) {
        if (i > 0)
            luaL_error(m->L, "invalid capture index");
        lua_pushlstring(m->L, s, (size_t)(end - s));
    } else if (m->captures[i].len == PLACE) {
        lua_pushinteger(m->L, m->captures[i].at - m->text + 1);
    } else if (m->captures[i].len == OPEN) {
        luaL_error(m->L, "unfinished capture");
    } else {
        lua_pushlstring(m->L, m->captures[i].at, (size_t)m->captures[i].len);
    }
}

/* All of them; where there are none, the whole match, if s tells where it begins. */
static int push_captures(const struct match *m, const char *s, const char *end) {
    int count = m->count == 0 && s ? 1 : m->count;
    luaL_checkstack(m->L, count, "too many captures");
    for (int i = 0; i < count; i++)
        push_capture(m, i, s, end);
    return count;
}

/* In Lua 5.1 a zero byte ends a pattern. */
static size_t length_of(const char *p, size_t plen) {
    return IS_51 ? strlen(p) : plen;
}

static void begin(struct match *m, lua_State *L, const char *text, size_t len, const char *p,
                  size_t plen) {
    m->L = L;
    m->pattern_end = p + length_of(p, plen);
    m->text = text;
    m->end = text + len;
    m->steps = 0;
}

/* Where a search begins: the argument at index, from 1 on, or from the end. */
static size_t start_of(lua_State *L, int index, size_t len) {
    lua_Integer at = luaL_optinteger(L, index, 1);
    if (at < 0)
        at += (lua_Integer)len + 1;
    if (at < 1)
        at = 1;
    if ((size_t)at > len + 1) /* Lua 5.4 finds nothing there, not even the empty string */
        return IS_51 ? len : len + 1;
    return (size_t)at - 1;
}

static bool is_plain(const char *p, size_t plen) {
    for (const char *end = p + length_of(p, plen); p <= end; p += strlen(p) + 1)
        if (strpbrk(p, "^$*+?.([%-"))
            return false;
    return true;
}

static int find_plain(lua_State *L, const char *text, size_t len, size_t from, const char *p,
                      size_t plen) {
    const char *found = memmem(text + from, len - from, p, plen);
    /* The cost for EVAL is fixed: all members have to count alike. */
    spend(L, ((found && !IS_51 ? (size_t)(found - text) : len) - from) / 8);
    if (!found) {
        lua_pushnil(L);
        return 1;
    }
    lua_pushinteger(L, found - text + 1);
    lua_pushinteger(L, found - text + (lua_Integer)plen);
    return 2;
}

static int search(lua_State *L, bool finds) {
    size_t len, plen;
    const char *text = luaL_checklstring(L, 1, &len), *p = luaL_checklstring(L, 2, &plen);
    size_t from = start_of(L, 3, len);
    if (finds && from <= len && (lua_toboolean(L, 4) || is_plain(p, plen)))
        return find_plain(L, text, len, from, p, plen);
    struct match m;
    bool anchored = *p == '^';
    begin(&m, L, text, len, p, plen);
    p += anchored;
    for (const char *s = text + from; s <= m.end; s++) {
        const char *end = match_at(&m, s, p);
        if (end && !finds)
            return push_captures(&m, s, end);
        if (end) {
            lua_pushinteger(L, s - text + 1);
            lua_pushinteger(L, end - text);
            return push_captures(&m, NULL, NULL) + 2;
        }
        if (anchored)
            break;
    }
    lua_pushnil(L);
    return 1;
}

static int string_find(lua_State *L) {
    return search(L, true);
}

static int string_match(lua_State *L) {
    return search(L, false);
}

/* ---- gmatch */

/* Upvalues: the text, the pattern, where to go on, and whether a match has ended there. Lua 5.4
 * takes no empty match at the end of the one before. */
static int next_match(lua_State *L) {
    size_t len, plen;
    const char *text = lua_tolstring(L, lua_upvalueindex(1), &len),
               *p = lua_tolstring(L, lua_upvalueindex(2), &plen),
               *s = text + lua_tointeger(L, lua_upvalueindex(3)),
               *last = !IS_51 && lua_toboolean(L, lua_upvalueindex(4)) ? s : NULL;
    struct match m;
    begin(&m, L, text, len, p, plen);
    for (; s <= m.end; s++) {
        const char *end = match_at(&m, s, p);
        if (end && end != last) {
            lua_pushinteger(L, end - text + (IS_51 && end == s));
            lua_replace(L, lua_upvalueindex(3));
            lua_pushboolean(L, 1);
            lua_replace(L, lua_upvalueindex(4));
            return push_captures(&m, s, end);
        }
    }
    return 0;
}

static int string_gmatch(lua_State *L) {
    size_t len;
    (void)luaL_checklstring(L, 1, &len);
    (void)luaL_checkstring(L, 2);
    size_t from = IS_51 ? 0 : start_of(L, 3, len);
    lua_settop(L, 2);
    lua_pushinteger(L, (lua_Integer)from);
    lua_pushboolean(L, 0);
    lua_pushcclosure(L, next_match, 4);
    return 1;
}

/* ---- gsub */

/* The replacement's text, where %1 is a capture and %0 all. */
static void add_text(const struct match *m, luaL_Buffer *b, const char *s, const char *end) {
    size_t len;
    const char *text = lua_tolstring(m->L, 3, &len);
    for (size_t i = 0; i < len; i++) {
        if (text[i] != '%') {
            luaL_addchar(b, text[i]);
            continue;
        }
        i++; /* the byte behind the text is a zero */
        if (!isdigit((unsigned char)text[i])) {
            if (!IS_51 && text[i] != '%')
                luaL_error(m->L, "invalid use of '%%' in replacement string");
            luaL_addchar(b, text[i]);
        } else if (text[i] == '0') {
            luaL_addlstring(b, s, (size_t)(end - s));
        } else {
            push_capture(m, text[i] - '1', s, end);
            luaL_addvalue(b);
        }
    }
}

static void add_replacement(const struct match *m, luaL_Buffer *b, const char *s, const char *end) {
    lua_State *L = m->L;
    int type = lua_type(L, 3);
    if (type == LUA_TSTRING || type == LUA_TNUMBER) {
        add_text(m, b, s, end);
        return;
    }
    if (type == LUA_TFUNCTION) {
        lua_pushvalue(L, 3);
        lua_call(L, push_captures(m, s, end), 1);
    } else {
        push_capture(m, 0, s, end);
        lua_gettable(L, 3);
    }
    if (!lua_toboolean(L, -1)) {
        lua_pop(L, 1);
        lua_pushlstring(L, s, (size_t)(end - s));
    } else if (!lua_isstring(L, -1)) {
        luaL_error(L, "invalid replacement value (a %s)", luaL_typename(L, -1));
    }
    luaL_addvalue(b);
}

static int string_gsub(lua_State *L) {
    size_t len, plen;
    const char *s = luaL_checklstring(L, 1, &len), *p = luaL_checklstring(L, 2, &plen),
               *last = NULL;
    int type = lua_type(L, 3);
    lua_Integer most = luaL_optinteger(L, 4, (lua_Integer)len + 1), count = 0;
    if (IS_51)
        most = (int)most;
    luaL_argcheck(L,
                  type == LUA_TNUMBER || type == LUA_TSTRING || type == LUA_TFUNCTION ||
                      type == LUA_TTABLE,
                  3, "string/function/table expected");
    bool anchored = *p == '^';
    struct match m;
    luaL_Buffer b;
    begin(&m, L, s, len, p, plen);
    p += anchored;
    luaL_buffinit(L, &b);
    while (count < most) {
        const char *end = match_at(&m, s, p);
        if (end == last && !IS_51)
            end = NULL;
        if (end) {
            count++;
            add_replacement(&m, &b, s, end);
        }
        if (end && (end > s || !IS_51))
            s = last = end;
        else if (s < m.end)
            luaL_addchar(&b, *s++);
        else
            break;
        if (anchored)
            break;
    }
    luaL_addlstring(&b, s, (size_t)(m.end - s));
    luaL_pushresult(&b);
    (void)lua_tolstring(L, -1, &len);
    spend(L, len / 16);
    lua_pushinteger(L, count);
    return 2;
}

#if IS_51
void ln_script_open_patterns(lua_State *L) {
    static const luaL_Reg functions[] = {{"find", string_find},     {"match", string_match},
                                         {"gmatch", string_gmatch}, {"gfind", string_gmatch},
                                         {"gsub", string_gsub},     {NULL, NULL}};
    for (const luaL_Reg *f = functions; f->name; f++) {
        lua_pushcfunction(L, f->func);
        lua_setfield(L, -2, f->name);
    }
}
#else
const luaL_Reg ln_meter_patterns[] = {{"find", string_find},
                                      {"match", string_match},
                                      {"gmatch", string_gmatch},
                                      {"gsub", string_gsub},
                                      {NULL, NULL}};
#endif
