#include "json_reader.h"

#include "decoder.h"
#include "msgpack_value.h"

#include <errno.h>
#include <float.h>
#include <math.h>
#include <stdio.h>
#include <string.h>
#include <yajl/yajl_parse.h>

/* ---- building values. The functions have the signatures of yajl's callbacks: 0 stops parsing. */

/* A table that grows is rebuilt at each power of two. So a container's first keys and values wait
 * on the stack, and a small one gets its table when its size is known. */
enum { MAX_WAITING = 32 }; /* values */

struct container {
    lua_Integer count; /* of its values */
    bool is_object;
};

/* The stack has each open container, as its table or as its waiting keys and values. Above an
 * object is its pending key. */
struct builder {
    lua_State *L;
    struct ln_json_reader *reader;
    int types;
    int depth;
    size_t tables, keys; /* as the limits count them */
    struct ln_json_limits limits;
    struct container *open; /* by depth */
};

static int refuse(struct builder *b, const char *reason) {
    (void)snprintf(b->reader->error, sizeof b->reader->error, "%s", reason);
    return 0;
}

static int refuse_depth(struct builder *b) {
    return refuse(
        b, lua_pushfstring(b->L, "more than %d arrays and objects in each other", b->limits.depth));
}

static int refuse_count(struct builder *b, size_t limit, const char *what) {
    b->reader->too_large = true;
    return refuse(b, lua_pushfstring(b->L, "more than %I %s", (LUAI_UACINT)limit, what));
}

/* Replaces the waiting keys and values with their table. */
static void make_table(lua_State *L, const struct container *c) {
    int count = (int)c->count, top = lua_gettop(L);
    int first = top + 1 - (c->is_object ? 2 * count : count);
    lua_createtable(L, c->is_object ? 0 : count, c->is_object ? count : 0);
    for (int at = first; at <= top; at++) { /* in order: the last of equal keys wins */
        lua_pushvalue(L, at);
        if (c->is_object) {
            lua_pushvalue(L, ++at);
            lua_rawset(L, -3);
        } else {
            lua_rawseti(L, -2, at - first + 1);
        }
    }
    lua_copy(L, -1, first);
    lua_settop(L, first);
}

/* Adds the value on top of the stack to the innermost open container. */
static int put_value(struct builder *b) {
    struct container *c = &b->open[b->depth];
    if (++c->count < MAX_WAITING)
        return 1;
    if (c->count == MAX_WAITING)
        make_table(b->L, c);
    else if (c->is_object)
        lua_rawset(b->L, -3);
    else
        lua_rawseti(b->L, -2, c->count);
    return 1;
}

static int on_null(void *arg) {
    struct builder *b = arg;
    lua_getiuservalue(b->L, b->types, LN_MSGPACK_USER_NULL);
    return put_value(b);
}

static int on_boolean(void *arg, int value) {
    struct builder *b = arg;
    lua_pushboolean(b->L, value);
    return put_value(b);
}

/* Pushes a short number without an exponent, for which strtod takes ten times as long. Its digits
 * and its power of ten are exact as doubles, so their quotient is rounded correctly. */
static bool push_short_number(lua_State *L, const char *text, size_t len) {
    if (len > DBL_DIG || FLT_EVAL_METHOD != 0)
        return false;
    lua_Integer sign = text[0] == '-' ? -1 : 1, digits = 0, divisor = 0;
    for (size_t i = sign < 0; i < len; i++) {
        if (text[i] == '.') {
            divisor = 1;
        } else if (text[i] == 'e' || text[i] == 'E') {
            return false;
        } else {
            digits = 10 * digits + (text[i] - '0');
            divisor *= 10;
        }
    }
    if (divisor == 0)
        lua_pushinteger(L, sign * digits);
    else
        lua_pushnumber(L, (lua_Number)digits / (lua_Number)(sign * divisor));
    return true;
}

/* A number's type and rounding are Lua's, and do not depend on the library. */
static int on_number(void *arg, const char *text, size_t len) {
    struct builder *b = arg;
    char digits[64];
    if (push_short_number(b->L, text, len))
        return put_value(b);
    if (len < sizeof digits) {
        memcpy(digits, text, len);
        digits[len] = '\0';
        (void)lua_stringtonumber(b->L, digits);
    } else {
        (void)lua_stringtonumber(b->L, lua_pushlstring(b->L, text, len));
        lua_remove(b->L, -2);
    }
    if (!isfinite(lua_tonumber(b->L, -1)))
        return refuse(b, "a number that is too large");
    return put_value(b);
}

static int on_key(void *arg, const unsigned char *text, size_t len) {
    struct builder *b = arg;
    if (b->open[b->depth].count >= LN_JSON_FREE_KEYS && ++b->keys > b->limits.keys)
        return refuse_count(b, b->limits.keys, "keys in large objects");
    lua_pushlstring(b->L, (const char *)text, len);
    return 1;
}

static int on_string(void *arg, const unsigned char *text, size_t len) {
    struct builder *b = arg;
    lua_pushlstring(b->L, (const char *)text, len);
    return put_value(b);
}

static int open_container(struct builder *b, bool is_object) {
    if (b->depth == b->limits.depth)
        return refuse_depth(b);
    if (++b->tables > b->limits.tables)
        return refuse_count(b, b->limits.tables, "arrays and objects");
    b->open[++b->depth] = (struct container){.is_object = is_object};
    luaL_checkstack(b->L, 2 * MAX_WAITING + LUA_MINSTACK, NULL);
    return 1;
}

static int on_end(void *arg) {
    struct builder *b = arg;
    const struct container *c = &b->open[b->depth--];
    if (c->count < MAX_WAITING)
        make_table(b->L, c);
    /* Without the tag, an object that is emptied would become an array. */
    if (c->is_object) {
        lua_getiuservalue(b->L, b->types, LN_MSGPACK_USER_MAP);
        lua_setmetatable(b->L, -2);
    }
    return put_value(b);
}

/* ---- parsing */

static int on_array(void *arg) {
    return open_container(arg, false);
}

static int on_object(void *arg) {
    return open_container(arg, true);
}

static const yajl_callbacks callbacks = {
    .yajl_null = on_null,
    .yajl_boolean = on_boolean,
    .yajl_number = on_number,
    .yajl_string = on_string,
    .yajl_start_map = on_object,
    .yajl_map_key = on_key,
    .yajl_end_map = on_end,
    .yajl_start_array = on_array,
    .yajl_end_array = on_end,
};

static bool parse(struct builder *b, const char *text, size_t len) {
    struct ln_json_reader *reader = b->reader;
    yajl_handle parser = reader->memory = yajl_alloc(&callbacks, NULL, b);
    if (!parser)
        luaL_error(b->L, "%s", ln_status_text(-ENOMEM));
    (void)yajl_config(parser, yajl_dont_validate_strings, 1); /* the caller has done that */
    yajl_status status = yajl_parse(parser, (const unsigned char *)text, len);
    size_t at = status == yajl_status_ok ? len : yajl_get_bytes_consumed(parser);
    reader->consumed = at < len ? at : len;
    if (status == yajl_status_ok)
        status = yajl_complete_parse(parser);
    if (status == yajl_status_ok) /* yajl overlooks an unterminated string after the value */
        status = yajl_parse(parser, (const unsigned char *)"\n", 1);
    if (status != yajl_status_ok && !reader->error[0]) {
        unsigned char *why = yajl_get_error(parser, 0, NULL, 0);
        (void)refuse(b, why ? (const char *)why : "malformed");
        reader->error[strcspn(reader->error, "\n")] = '\0';
        if (why)
            yajl_free_error(parser, why);
    }
    return status == yajl_status_ok;
}

void ln_json_reader_free(struct ln_json_reader *reader) {
    if (reader->memory)
        yajl_free(reader->memory);
    *reader = (struct ln_json_reader){0};
}

bool ln_json_read(lua_State *L, struct ln_json_reader *reader, int types, const char *text,
                  size_t len, struct ln_json_limits limits) {
    struct container open[LN_JSON_MAX_DEPTH + 1];
    open[0] = (struct container){0}; /* the document, whose only value stays on the stack */
    luaL_checkstack(L, LUA_MINSTACK, NULL);
    struct builder b = {.L = L, .reader = reader, .types = types, .limits = limits, .open = open};
    return parse(&b, text, len);
}
