/* lunode.score: scores of sorted sets, as text, as numbers and as bytes in their order. Types in
 * lunode.meta.lua. */
#include "scored.h"

#include "common.h"
#include "resp_double.h"
#include "view.h"

#include <ctype.h>
#include <endian.h>
#include <errno.h>
#include <limits.h>
#include <math.h>
#include <stdbool.h>
#include <stdint.h>
#include <stdlib.h>
#include <string.h>

enum { MAX_DIGITS = 18 }; /* that always fit into 64 bits */

/* As strtod, but `text` need not end with a NUL. Returns the number of bytes read.
 * Most scores are integers, for which strtod is ten times slower. */
static size_t read_double(lua_State *L, const char *text, size_t len, double *out) {
    char small[64], *end;
    int64_t n = 0;
    size_t at = 0;
    while (len <= MAX_DIGITS && at < len && text[at] >= '0' && text[at] <= '9')
        n = n * 10 + (text[at++] - '0');
    *out = (double)n;
    errno = 0;
    if (at == len)
        return len;
    char *copy = len < sizeof small ? small : lua_newuserdatauv(L, len + 1, 0);
    memcpy(copy, text, len);
    copy[len] = 0;
    errno = 0;
    *out = strtod(copy, &end);
    return (size_t)(end - copy);
}

/* All of the argument, without spaces before it; no NaN, and nothing past the range of a double. */
static bool parse(lua_State *L, double *out) {
    size_t len;
    const char *text = lua_isstring(L, 1) ? lua_tolstring(L, 1, &len) : ln_check_bytes(L, 1, &len);
    return len > 0 && read_double(L, text, len, out) == len && !isspace((unsigned char)*text) &&
           !isnan(*out) && !(errno == ERANGE && (isinf(*out) || *out == 0));
}

static bool parse_bound(lua_State *L, const char *text, size_t len, double *out) {
    size_t used = read_double(L, text, len, out);
    return (used == len || text[used] == 0) && !isnan(*out);
}

static int push_encoded(lua_State *L, double score, bool is_past) {
    char bytes[LN_SCORE_BYTES];
    ln_score_encode(score, bytes);
    for (int i = LN_SCORE_BYTES - 1; is_past && i >= 0; i--) {
        bytes[i] = (char)((unsigned char)bytes[i] + 1);
        is_past = bytes[i] == 0;
    }
    lua_pushlstring(L, bytes, sizeof bytes);
    return 1;
}

static int score_parse(lua_State *L) {
    double value;
    if (!parse(L, &value))
        return 0;
    lua_pushnumber(L, value);
    return 1;
}

static int score_bound(lua_State *L) {
    size_t len;
    const char *text = luaL_checklstring(L, 1, &len);
    double value;
    if (!parse_bound(L, text, len, &value))
        return 0;
    lua_pushnumber(L, value);
    return 1;
}

static int score_edge(lua_State *L) {
    size_t len;
    const char *text = ln_check_bytes(L, 1, &len);
    bool is_open = len > 0 && *text == '(', is_max = lua_toboolean(L, 2);
    double value;
    return parse_bound(L, text + is_open, len - is_open, &value)
               ? push_encoded(L, value, is_open != is_max)
               : 0;
}

static int score_read(lua_State *L) {
    double value;
    return parse(L, &value) ? push_encoded(L, value, false) : 0;
}

static int score_encode(lua_State *L) {
    return push_encoded(L, luaL_checknumber(L, 1), false);
}

static const char *check_scored(lua_State *L, int index, size_t *len) {
    const char *bytes =
        lua_isstring(L, index) ? lua_tolstring(L, index, len) : ln_check_bytes(L, index, len);
    luaL_argcheck(L, *len >= LN_SCORE_BYTES, index, "a score's bytes expected");
    return bytes;
}

static int score_decode(lua_State *L) {
    size_t len;
    lua_pushnumber(L, ln_score_decode(check_scored(L, 1, &len)));
    return 1;
}

static int score_split(lua_State *L) {
    luaL_checktype(L, 1, LUA_TTABLE);
    lua_Integer count = luaL_len(L, 1);
    lua_createtable(L, count < INT_MAX / 2 ? (int)count * 2 : 0, 0);
    for (lua_Integer i = 1; i <= count; i++) {
        size_t len;
        lua_rawgeti(L, 1, i);
        const char *key = check_scored(L, -1, &len);
        lua_pushlstring(L, key + LN_SCORE_BYTES, len - LN_SCORE_BYTES);
        lua_rawseti(L, 2, 2 * i - 1);
        lua_pushnumber(L, ln_score_decode(key));
        lua_rawseti(L, 2, 2 * i);
        lua_pop(L, 1);
    }
    return 1;
}

/* ---- lists in the order of numbers or texts: SORT */

/* As Redis reads what SORT sorts by: a C string, spaces before it allowed, and so is nothing. */
static bool parse_weight(const char *text, double *out) {
    char *end;
    errno = 0;
    *out = strtod(text, &end);
    return *end == 0 && errno != ERANGE && !isnan(*out);
}

static int score_weights(lua_State *L) {
    luaL_checktype(L, 1, LUA_TTABLE);
    lua_Integer count = luaL_len(L, 1);
    lua_createtable(L, count < INT_MAX ? (int)count : 0, 0);
    for (lua_Integer i = 1; i <= count; i++) {
        double weight = 0;
        lua_rawgeti(L, 1, i);
        if (lua_toboolean(L, -1) && !parse_weight(luaL_checkstring(L, -1), &weight))
            return 0;
        lua_pop(L, 1);
        lua_pushnumber(L, weight);
        lua_rawseti(L, 2, i);
    }
    return 1;
}

/* The smaller, the quicker: a million of them are moved twenty times. */
struct item {
    double number;
    const char *weight, *text; /* weight: NULL: it is sorted by its number */
    uint32_t weight_len, text_len, at;
};

static int compare(const void *x, const void *y) {
    const struct item *a = x, *b = y;
    int order = (a->number > b->number) - (a->number < b->number);
    if (order == 0 && a->weight && b->weight)
        order = ln_key_compare(a->weight, a->weight_len, b->weight, b->weight_len);
    else if (order == 0)
        order = (a->weight != NULL) - (b->weight != NULL);
    if (order == 0)
        order = ln_key_compare(a->text, a->text_len, b->text, b->text_len);
    return order ? order : (a->at > b->at) - (a->at < b->at);
}

static const char *check_text(lua_State *L, int index, uint32_t *len) {
    size_t size;
    const char *text = lua_tolstring(L, index, &size);
    luaL_argcheck(L, size < UINT32_MAX, 1, "a string is too long");
    *len = (uint32_t)size;
    return text;
}

/* Of the i-th element and its weight; the tables at 1 and 2 keep what is borrowed. */
static struct item check_item(lua_State *L, lua_Integer i) {
    struct item item = {.at = (uint32_t)i};
    lua_rawgeti(L, 1, i);
    lua_rawgeti(L, 2, i);
    luaL_argcheck(L, lua_type(L, -2) == LUA_TSTRING, 1, "a list of strings expected");
    item.text = check_text(L, -2, &item.text_len);
    if (lua_type(L, -1) == LUA_TSTRING)
        item.weight = check_text(L, -1, &item.weight_len);
    else if (lua_toboolean(L, -1))
        item.number = luaL_checknumber(L, -1);
    lua_pop(L, 2);
    return item;
}

static int score_order(lua_State *L) {
    luaL_checktype(L, 1, LUA_TTABLE);
    luaL_checktype(L, 2, LUA_TTABLE);
    bool descending = lua_toboolean(L, 3);
    lua_Integer count = luaL_len(L, 1);
    luaL_argcheck(L, count < UINT32_MAX, 1, "too long a list");
    struct item *items = lua_newuserdatauv(L, ((size_t)count + 1) * sizeof *items, 0);
    for (lua_Integer i = 0; i < count; i++)
        items[i] = check_item(L, i + 1);
    if (count > 1)
        qsort(items, (size_t)count, sizeof *items, compare);
    lua_createtable(L, count < INT_MAX ? (int)count : 0, 0);
    for (lua_Integer i = 0; i < count; i++) {
        lua_rawgeti(L, 1, items[descending ? count - 1 - i : i].at);
        lua_rawseti(L, -2, i + 1);
    }
    return 1;
}

static int score_use_17_digits(lua_State *L) {
    ln_reply_use_17_digits(lua_toboolean(L, 1));
    return 0;
}

static const luaL_Reg score_functions[] = {
    {"parse", score_parse},
    {"bound", score_bound},
    {"read", score_read},
    {"encode", score_encode},
    {"decode", score_decode},
    {"split", score_split},
    {"weights", score_weights},
    {"order", score_order},
    {"edge", score_edge},
    {"use_17_digits", score_use_17_digits},
    {NULL, NULL},
};

int luaopen_lunode_score(lua_State *L) {
    luaL_newlib(L, score_functions);
    return 1;
}
