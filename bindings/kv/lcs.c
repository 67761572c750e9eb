/* lunode.lcs: the longest common subsequence of two strings. Types in lunode.meta.lua. */
#include "lcs.h"
#include "common.h"

static void push_runs(lua_State *L, struct ln_lcs *lcs) {
    lua_newtable(L);
    lua_Integer at = 0;
    for (struct ln_lcs_run run; ln_lcs_next(lcs, &run);) {
        const size_t fields[] = {run.a, run.b, run.len};
        for (size_t i = 0; i < 3; i++) {
            lua_pushinteger(L, (lua_Integer)fields[i] + (i < 2)); /* positions begin with 1 */
            lua_rawseti(L, -2, ++at);
        }
    }
}

static int lcs_of(lua_State *L) {
    size_t a_len, b_len;
    const char *a = luaL_checklstring(L, 1, &a_len), *b = luaL_checklstring(L, 2, &b_len);
    size_t memory = ln_lcs_memory(a_len, b_len);
    if (memory == 0)
        return luaL_error(L, "the strings are too long");
    struct ln_lcs lcs;
    ln_lcs_init(&lcs, lua_newuserdatauv(L, memory, 0), a, a_len, b, b_len);
    lua_pushinteger(L, (lua_Integer)lcs.len);
    push_runs(L, &lcs);
    return 2;
}

static const luaL_Reg lcs_functions[] = {
    {"of", lcs_of},
    {NULL, NULL},
};

int luaopen_lunode_lcs(lua_State *L) {
    luaL_newlib(L, lcs_functions);
    return 1;
}

/* lunode.glob. Types in lunode.meta.lua. */
#include "common.h"
#include "glob_match.h"

/* Redis compares ranges as signed bytes. */
static int fold(char c, bool nocase) {
    return nocase && c >= 'A' && c <= 'Z' ? c - 'A' + 'a' : (signed char)c;
}

/* Matches c with the class that begins at *at, after its "[", and moves *at past it. A class that
 * is not closed ends with the pattern; `[a-]` is a range from "a" to "]". */
static bool match_class(const char **at, const char *end, int c, bool nocase) {
    const char *p = *at;
    bool negated = p < end && *p == '^', matched = false;
    for (p += negated; p < end && *p != ']'; p++) {
        if (*p == '\\' && end - p > 1) {
            matched |= fold(*++p, false) == c; /* as in Redis, an escaped byte keeps its case */
        } else if (end - p > 2 && p[1] == '-') {
            int low = fold(p[0], false) > fold(p[2], false) ? 2 : 0;
            matched |= c >= fold(p[low], nocase) && c <= fold(p[2 - low], nocase);
            p += 2;
        } else {
            matched |= fold(*p, nocase) == c;
        }
    }
    *at = p + (p < end);
    return matched != negated;
}

/* Matches c with the element at *at, which is not a star, and moves *at past it. */
static bool match_byte(const char **at, const char *end, int c, bool nocase) {
    char first = *(*at)++;
    if (first == '[')
        return match_class(at, end, c, nocase);
    if (first == '\\' && *at < end)
        return fold(*(*at)++, nocase) == c;
    return first == '?' || fold(first, nocase) == c;
}

bool ln_glob_match(const char *pattern, size_t pattern_len, const char *text, size_t len,
                   bool nocase) {
    const char *p = pattern, *end = pattern + pattern_len, *after_star = NULL;
    if (len == 0) /* in Redis, not even "*" matches it; callers treat "*" as "all" */
        return pattern_len == 0;
    for (size_t t = 0, star_end = 0; t < len;) {
        if (p < end && *p == '*') {
            after_star = ++p;
            star_end = t;
            if (p == end)
                return true;
        } else if (p < end && match_byte(&p, end, fold(text[t], nocase), nocase)) {
            t++;
        } else if (after_star) { /* the last star takes one more byte */
            p = after_star;
            t = ++star_end;
        } else {
            return false;
        }
    }
    while (p < end && *p == '*')
        p++;
    return p == end;
}

static int glob_match(lua_State *L) {
    size_t pattern_len, len;
    const char *pattern = luaL_checklstring(L, 1, &pattern_len);
    const char *text = luaL_checklstring(L, 2, &len);
    lua_pushboolean(L, ln_glob_match(pattern, pattern_len, text, len, lua_toboolean(L, 3)));
    return 1;
}

int luaopen_lunode_glob(lua_State *L) {
    static const luaL_Reg functions[] = {{"match", glob_match}, {NULL, NULL}};
    luaL_newlib(L, functions);
    return 1;
}

/* The iterator of store:scan_keys. It passes over the keys that a pattern rules out, because a
 * return to Lua costs several times as much as a row. */
#include "glob_match.h"
#include "store_heads.h"
#include "store_methods.h"

int ln_store_next_key(lua_State *L) {
    size_t pattern_len;
    lua_Integer now = luaL_checkinteger(L, 1), skipped = 0, skipped_bytes = 0;
    const char *pattern = luaL_optlstring(L, 2, NULL, &pattern_len);
    lua_Integer max_skipped = pattern ? luaL_checkinteger(L, 3) : 0;
    struct ln_overlay_row row;
    while (ln_next_scanned(L, &row)) {
        uint32_t size;
        memcpy(&size, row.value, LN_HEAD_SIZE);
        const char *value = row.value + LN_HEAD_SIZE;
        struct ln_row_head head = ln_row_read_head(value, row.vlen - LN_HEAD_SIZE);
        if (skipped < max_skipped && row.klen >= LN_SLOT_ROW_BYTES && row.key[2] == 'm' &&
            ln_row_is_live(head, now) && !(head.bits & LN_ROW_HAS_DEADLINES) &&
            !ln_glob_match(pattern, pattern_len, row.key + LN_SLOT_ROW_BYTES,
                           row.klen - LN_SLOT_ROW_BYTES, false)) {
            skipped++;
            skipped_bytes += size;
            continue;
        }
        lua_pushinteger(L, skipped);
        lua_pushinteger(L, skipped_bytes);
        lua_pushlstring(L, row.key, row.klen);
        lua_pushlstring(L, value, row.vlen - LN_HEAD_SIZE);
        lua_pushinteger(L, size);
        return 5;
    }
    lua_pushinteger(L, skipped);
    lua_pushinteger(L, skipped_bytes);
    return 2;
}
