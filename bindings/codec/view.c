#include "view.h"

#include <stdint.h>
#include <string.h>

/* A view's value is its generation and its place, so that one that has ended is known. */
static _Thread_local struct {
    uintptr_t generation;
    uintptr_t values[LN_VIEWS]; /* 0: none */
    struct {
        const char *data;
        size_t len;                       /* of a list, how many words */
        const struct ln_resp_span *spans; /* NULL: one word */
    } of[LN_VIEWS];
    char result[LN_VIEW_RESULT_BYTES];
} views;

void ln_view_end(int which) {
    views.values[which] = 0;
}

void ln_views_end(void) {
    memset(views.values, 0, sizeof views.values);
}

static void push(lua_State *L, int which, const char *data, size_t len,
                 const struct ln_resp_span *spans) {
    views.generation++;
    views.values[which] = views.generation << LN_VIEW_BITS | (uintptr_t)which;
    views.of[which].data = data;
    views.of[which].len = len;
    views.of[which].spans = spans;
    lua_pushlightuserdata(L, (void *)views.values[which]); /* NOLINT: a number, never followed */
}

void ln_view_push(lua_State *L, int which, const char *data, size_t len) {
    push(L, which, data, len, NULL);
}

void ln_view_push_list(lua_State *L, int which, const struct ln_view_list *list) {
    push(L, which, list->base, list->count, list->spans);
}

void ln_view_push_result(lua_State *L, const char *data, size_t len) {
    if (len > sizeof views.result) {
        lua_pushlstring(L, data, len);
        return;
    }
    memcpy(views.result, data, len);
    ln_view_push(L, LN_VIEW_RESULT, views.result, len);
}

int ln_view_place(lua_State *L, int index) {
    uintptr_t value = lua_islightuserdata(L, index) ? (uintptr_t)lua_touserdata(L, index) : 0;
    unsigned which = value & ((1u << LN_VIEW_BITS) - 1);
    return value != 0 && which < LN_VIEWS && views.values[which] == value ? (int)which : -1;
}

bool ln_view_test(lua_State *L, int index, const char **data, size_t *len) {
    int which = ln_view_place(L, index);
    if (which < 0 || which == LN_VIEW_ROWS || views.of[which].spans)
        return false;
    *data = views.of[which].data;
    *len = views.of[which].len;
    return true;
}

bool ln_view_is_rows(lua_State *L, int index) {
    uintptr_t value = views.values[LN_VIEW_ROWS];
    return value != 0 && (uintptr_t)lua_touserdata(L, index) == value;
}

bool ln_view_test_list(lua_State *L, int index, struct ln_view_list *list) {
    int which = ln_view_place(L, index);
    if (which < 0 || !views.of[which].spans)
        return false;
    *list = (struct ln_view_list){views.of[which].data, views.of[which].spans, views.of[which].len};
    return true;
}

size_t ln_count_words(lua_State *L, int index) {
    size_t len;
    if (lua_istable(L, index))
        return lua_rawlen(L, index);
    int which = ln_view_place(L, index);
    if (which >= 0 && views.of[which].spans)
        return views.of[which].len;
    (void)ln_check_bytes(L, index, &len);
    return 1;
}

const char *ln_word_at(lua_State *L, int index, size_t i, size_t *len) {
    if (!lua_istable(L, index)) {
        int which = ln_view_place(L, index);
        if (which < 0 || !views.of[which].spans)
            return ln_check_bytes(L, index, len);
        *len = views.of[which].spans[i].len;
        return views.of[which].data + views.of[which].spans[i].off;
    }
    if (lua_rawgeti(L, index, (lua_Integer)i + 1) != LUA_TSTRING)
        luaL_argerror(L, index, "a list of strings expected");
    const char *text = lua_tolstring(L, -1, len);
    lua_pop(L, 1);
    return text;
}

void ln_push_words(lua_State *L, int first, int last) {
    if (first <= last && lua_istable(L, first)) {
        lua_pushvalue(L, first);
        return;
    }
    size_t len = 0, total = 0;
    for (int i = first; i <= last; i++)
        total += ln_count_words(L, i);
    lua_createtable(L, (int)total, 0);
    lua_Integer n = 0;
    for (int i = first; i <= last; i++) {
        for (size_t k = 0, count = first == last ? total : ln_count_words(L, i); k < count; k++) {
            const char *word = ln_word_at(L, i, k, &len);
            lua_pushlstring(L, word, len);
            lua_rawseti(L, -2, ++n);
        }
    }
}

const char *ln_check_bytes(lua_State *L, int index, size_t *len) {
    const char *data = NULL;
    if (lua_type(L, index) == LUA_TSTRING)
        return lua_tolstring(L, index, len);
    if (!ln_view_test(L, index, &data, len)) {
        luaL_argcheck(L, ln_view_place(L, index) < 0, index, "one word expected, not a list");
        if (lua_islightuserdata(L, index))
            luaL_argerror(L, index, "a view of a command that is over");
        luaL_checktype(L, index, LUA_TSTRING);
    }
    return data;
}
