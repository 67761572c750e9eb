/* Replies of the Redis protocol to what scripts see, and back. */
#include "state.h"

#include "resp.h"
#include "resp_double.h"

#include <stdio.h>
#include <string.h>

enum {
    MOST_BYTES = 512 << 20, /* of the reply of a script */
    ELEMENT_STEPS = 30,     /* that each element of a command's reply takes */
};

/* ---- from a command to the script */

void ln_script_push_error(lua_State *L, const char *text, size_t len) {
    const char *end = memchr(text, '\0', len);
    if (end)
        len = (size_t)(end - text);
    lua_newtable(L);
    const char *space = memchr(text, ' ', len);
    if (text[0] == '-' && len > 0) {
        text++;
        len--;
    } else {
        space = NULL;
    }
    const char *message = space ? space + 1 : text, *past = text + len;
    while (message < past && (*message == '\r' || *message == '\n'))
        message++;
    while (past > message && (past[-1] == '\r' || past[-1] == '\n'))
        past--;
    if (space)
        lua_pushlstring(L, text, (size_t)(space - text));
    else
        lua_pushliteral(L, "ERR");
    lua_pushliteral(L, " ");
    lua_pushlstring(L, message, (size_t)(past - message));
    lua_concat(L, 3);
    lua_setfield(L, -2, "err");
}

struct reader {
    const char *data;
    size_t len;
};

static void push_next(lua_State *L, struct reader *r);

/* Under a name in a table of its own. */
static void name_it(lua_State *L, const char *name) {
    lua_newtable(L);
    lua_insert(L, -2);
    lua_setfield(L, -2, name);
}

static void push_aggregate(lua_State *L, struct reader *r, const struct ln_resp_token *t) {
    luaL_checkstack(L, 8, "a reply is nested too deeply");
    ln_script_spend(L, t->integer > 0 ? ELEMENT_STEPS * (size_t)t->integer : 0);
    lua_createtable(L, t->type == '*' ? (int)t->integer : 0, 0);
    for (int64_t i = 1; i <= t->integer; i++) {
        push_next(L, r);
        if (t->type == '*' || t->type == '>') {
            lua_rawseti(L, -2, (int)i);
            continue;
        }
        if (t->type == '%') {
            push_next(L, r);
            i++;
        } else {
            lua_pushboolean(L, 1);
        }
        lua_rawset(L, -3);
    }
    if (t->type == '%' || t->type == '~')
        name_it(L, t->type == '%' ? "map" : "set");
}

static void push_error_reply(lua_State *L, const struct ln_resp_token *t) {
    lua_pushliteral(L, "-");
    lua_pushlstring(L, t->text, t->len);
    lua_concat(L, 2);
    size_t len;
    const char *text = lua_tolstring(L, -1, &len);
    ln_script_push_error(L, text, len);
    lua_remove(L, -2);
    lua_pushboolean(L, 1);
    lua_setfield(L, -2, "ignore_error_stats_update");
}

static void push_token(lua_State *L, struct reader *r, const struct ln_resp_token *t) {
    switch (t->type) {
    case ':':
        lua_pushnumber(L, (lua_Number)t->integer);
        break;
    case '+':
        lua_pushlstring(L, t->text, t->len);
        name_it(L, "ok");
        break;
    case '-':
    case '!':
        push_error_reply(L, t);
        break;
    case '#':
        lua_pushboolean(L, t->integer != 0);
        break;
    case ',':
        lua_pushnumber(L, t->number);
        name_it(L, "double");
        break;
    case '(':
        lua_pushlstring(L, t->text, t->len);
        name_it(L, "big_number");
        break;
    case '=':
        lua_pushlstring(L, t->text, t->len);
        name_it(L, "string");
        lua_pushliteral(L, "txt");
        lua_setfield(L, -2, "format");
        name_it(L, "verbatim_string");
        break;
    case '$':
        lua_pushlstring(L, t->text, t->len);
        break;
    default:
        push_aggregate(L, r, t);
    }
}

static void push_next(lua_State *L, struct reader *r) {
    struct ln_resp_token token;
    size_t used = 0;
    const char *error;
    if (ln_resp_read_token(r->data, r->len, &token, &used, &error) != 1) {
        (void)luaL_error(L, "a reply is not whole");
        return;
    }
    r->data += used;
    r->len -= used;
    if (!token.null)
        push_token(L, r, &token);
    else if (ln_script_of(L)->protocol == 3 && token.type == '_')
        lua_pushnil(L);
    else
        lua_pushboolean(L, 0);
}

void ln_script_push_reply(lua_State *L, const char *data, size_t len) {
    struct reader r = {data, len};
    push_next(L, &r);
}

/* ---- from the script to the client */

struct writer {
    lua_State *L;
    struct ln_buffer *out;
    int protocol;
};

static void put_value(const struct writer *w);

static void check(const struct writer *w, int rc) {
    if (rc != 0 || ln_buffer_len(w->out) > MOST_BYTES) {
        ln_script_exhaust(w->L, LN_SCRIPT_MEMORY);
        (void)luaL_error(w->L, "the reply is too large");
    }
}

/* The header of an aggregate comes first, and says how many there are. */
static size_t count_pairs(lua_State *L) {
    size_t count = 0;
    for (lua_pushnil(L); lua_next(L, -2); lua_pop(L, 1))
        count++;
    return count;
}

static void put_pairs(const struct writer *w, bool is_map) {
    lua_State *L = w->L;
    size_t count = count_pairs(L);
    check(w, is_map ? ln_resp_put_map(w->out, count, w->protocol)
                    : ln_resp_put_set(w->out, count, w->protocol));
    for (lua_pushnil(L); lua_next(L, -2);) {
        if (!is_map)
            lua_pop(L, 1);
        lua_pushvalue(L, is_map ? -2 : -1);
        put_value(w);
        if (is_map)
            put_value(w);
    }
}

static void put_list(const struct writer *w) {
    lua_State *L = w->L;
    size_t count = 0;
    for (;; count++) {
        lua_rawgeti(L, -1, (int)count + 1);
        bool ends = lua_isnil(L, -1);
        lua_pop(L, 1);
        if (ends)
            break;
    }
    check(w, ln_resp_put_array(w->out, count));
    ln_script_spend(L, 10 * count);
    for (size_t i = 1; i <= count; i++) {
        lua_rawgeti(L, -1, (int)i);
        put_value(w);
    }
}

static void put_verbatim(const struct writer *w, const char *text, size_t len, const char *kind) {
    char head[48], three[4] = "   ";
    if (w->protocol == 2) {
        check(w, ln_resp_put_bulk(w->out, text, len));
        return;
    }
    for (int i = 0; i < 3 && kind[i]; i++)
        three[i] = kind[i];
    int size = snprintf(head, sizeof head, "=%zu\r\n%s:", len + 4, three);
    check(w, ln_buffer_append(w->out, head, (size_t)size));
    check(w, ln_buffer_append(w->out, text, len));
    check(w, ln_buffer_append(w->out, "\r\n", 2));
}

/* Pushes a field of the table on top, if it has this type. */
static bool push_field(lua_State *L, const char *name, int type) {
    lua_pushstring(L, name);
    lua_rawget(L, -2);
    if (lua_type(L, -1) == type)
        return true;
    lua_pop(L, 1);
    return false;
}

static void put_big_number(const struct writer *w, const char *digits, size_t len) {
    char head[32];
    int size = w->protocol == 2 ? snprintf(head, sizeof head, "$%zu\r\n", len)
                                : snprintf(head, sizeof head, "(");
    check(w, ln_buffer_append(w->out, head, (size_t)size));
    for (size_t i = 0; i < len; i++)
        check(w, ln_buffer_append(w->out, digits[i] == '\r' || digits[i] == '\n' ? " " : digits + i,
                                  1));
    check(w, ln_buffer_append(w->out, "\r\n", 2));
}

/* False: the field is there, and is no such string. */
static bool put_verbatim_table(const struct writer *w) {
    lua_State *L = w->L;
    size_t len;
    if (!push_field(L, "format", LUA_TSTRING))
        return false;
    const char *kind = lua_tostring(L, -1);
    lua_insert(L, -2);
    if (!push_field(L, "string", LUA_TSTRING))
        return false;
    const char *text = lua_tolstring(L, -1, &len);
    put_verbatim(w, text, len, kind);
    return true;
}

/* The field that says what the table is, if it has one: of these, in this order. */
static void put_table(const struct writer *w) {
    lua_State *L = w->L;
    int table = lua_gettop(L);
    size_t len;
    if (push_field(L, "err", LUA_TSTRING)) {
        const char *text = lua_tostring(L, -1);
        len = strlen(text);
        while (len > 0 && (text[len - 1] == '\r' || text[len - 1] == '\n'))
            len--;
        check(w, ln_resp_put_error(w->out, text, len));
    } else if (push_field(L, "ok", LUA_TSTRING)) {
        const char *text = lua_tostring(L, -1);
        check(w, ln_resp_put_status(w->out, text, strlen(text)));
    } else if (push_field(L, "double", LUA_TNUMBER)) {
        check(w, ln_reply_put_double(w->out, lua_tonumber(L, -1), w->protocol));
    } else if (push_field(L, "big_number", LUA_TSTRING)) {
        const char *text = lua_tolstring(L, -1, &len);
        put_big_number(w, text, len);
    } else if (!push_field(L, "verbatim_string", LUA_TTABLE) || !put_verbatim_table(w)) {
        lua_settop(L, table);
        if (push_field(L, "map", LUA_TTABLE))
            put_pairs(w, true);
        else if (push_field(L, "set", LUA_TTABLE))
            put_pairs(w, false);
        else
            put_list(w);
    }
    lua_settop(L, table);
}

static int64_t to_integer(double number) {
    return number >= -9223372036854775808.0 && number < 9223372036854775808.0 ? (int64_t)number
                                                                              : INT64_MIN;
}

/* The value on top, and pops it. */
static void put_value(const struct writer *w) {
    lua_State *L = w->L;
    size_t len;
    if (!lua_checkstack(L, 6)) {
        static const char text[] = "ERR reached lua stack limit";
        check(w, ln_resp_put_error(w->out, text, sizeof text - 1));
        lua_pop(L, 1);
        return;
    }
    switch (lua_type(L, -1)) {
    case LUA_TSTRING: {
        const char *text = lua_tolstring(L, -1, &len);
        check(w, ln_resp_put_bulk(w->out, text, len));
        break;
    }
    case LUA_TNUMBER:
        check(w, ln_resp_put_integer(w->out, to_integer(lua_tonumber(L, -1))));
        break;
    case LUA_TBOOLEAN:
        if (ln_script_of(L)->protocol == 3)
            check(w, ln_resp_put_boolean(w->out, lua_toboolean(L, -1), w->protocol));
        else if (lua_toboolean(L, -1))
            check(w, ln_resp_put_integer(w->out, 1));
        else
            check(w, ln_resp_put_null(w->out, w->protocol));
        break;
    case LUA_TTABLE:
        put_table(w);
        break;
    default:
        check(w, ln_resp_put_null(w->out, w->protocol));
    }
    lua_pop(L, 1);
}

void ln_script_put_reply(lua_State *L, struct ln_buffer *out, int protocol) {
    struct writer w = {L, out, protocol};
    put_value(&w);
}
