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
