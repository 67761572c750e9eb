/* lunode.cjson_encoder: writes JSON as OpenResty's cjson does, except that keys are sorted and
 * integers keep all their digits. Types are in lunode.meta.lua. */
#include "common.h"
#include "json_reader.h"
#include "msgpack_value.h"
#include "resp_value.h"

#include <math.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

enum { FIRST_OUTPUT = 1024, MAX_OUTPUT = 1 << 30, NUMBER_TEXT = 32, MAX_PRECISION = 17 };
enum { FEW_KEYS = 16 }; /* that an object can have without an allocation for sorting them */
enum { VALUE_INDEX = 1, OUTPUT_INDEX };

struct settings {
    const struct ln_msgpack_types *types;
    const void *array_mt, *empty_array_mt;
    lua_Integer max_depth, precision, sparse_ratio, sparse_safe;
    bool converts_sparse, empty_is_object, escapes_slash, invalid_is_null;
};

struct encoder {
    lua_State *L;
    const struct settings *settings;
    char *output; /* on the C stack or in a userdata, so that an error leaks nothing */
    size_t len, capacity;
};

static void encode_value(struct encoder *e, int index, int depth);

static void refuse(const struct encoder *e, int index, const char *reason) {
    lua_pushfstring(e->L, "Cannot serialise %s: %s", luaL_typename(e->L, index), reason);
    lua_error(e->L);
}

static void grow(struct encoder *e, size_t needed) {
    if (needed > MAX_OUTPUT)
        refuse(e, VALUE_INDEX, "more than 1 GiB");
    e->capacity = needed > 2 * e->capacity ? needed : 2 * e->capacity;
    e->output = memcpy(lua_newuserdatauv(e->L, e->capacity, 0), e->output, e->len);
    lua_replace(e->L, OUTPUT_INDEX);
}

static inline void put(struct encoder *e, const char *bytes, size_t len) {
    if (len > e->capacity - e->len)
        grow(e, e->len + len);
    memcpy(e->output + e->len, bytes, len);
    e->len += len;
}

static void put_escape(struct encoder *e, unsigned char byte) {
    static const char letters[128] = {['"'] = '"',  ['\\'] = '\\', ['/'] = '/',  ['\b'] = 'b',
                                      ['\f'] = 'f', ['\n'] = 'n',  ['\r'] = 'r', ['\t'] = 't'};
    static const char hex[] = "0123456789abcdef";
    if (letters[byte])
        put(e, (char[]){'\\', letters[byte]}, 2);
    else
        put(e, (char[]){'\\', 'u', '0', '0', hex[byte >> 4], hex[byte & 15]}, 6);
}

/* Bytes that are not UTF-8 pass through. */
static void encode_string(struct encoder *e, const char *text, size_t len) {
    size_t written = 0;
    put(e, "\"", 1);
    for (size_t i = 0; i < len; i++) {
        unsigned char byte = (unsigned char)text[i];
        if (byte < ' ' || byte == '"' || byte == '\\' || byte == 127 ||
            (byte == '/' && e->settings->escapes_slash)) {
            put(e, text + written, i - written);
            put_escape(e, byte);
            written = i + 1;
        }
    }
    put(e, text + written, len - written);
    put(e, "\"", 1);
}

/* snprintf is much slower, and most numbers are integers. */
static size_t format_integer(lua_Integer integer, char text[NUMBER_TEXT]) {
    uint64_t magnitude = integer < 0 ? 0 - (uint64_t)integer : (uint64_t)integer;
    size_t at = NUMBER_TEXT;
    do
        text[--at] = (char)('0' + magnitude % 10);
    while ((magnitude /= 10) > 0);
    if (integer < 0)
        text[--at] = '-';
    memmove(text, text + at, NUMBER_TEXT - at);
    return NUMBER_TEXT - at;
}

/* Returns the length of the text. */
static size_t format_number(const struct encoder *e, int index, char text[NUMBER_TEXT]) {
    if (lua_isinteger(e->L, index))
        return format_integer(lua_tointeger(e->L, index), text);
    double number = lua_tonumber(e->L, index);
    if (isfinite(number))
        return (size_t)snprintf(text, NUMBER_TEXT, "%.*g", (int)e->settings->precision, number);
    if (!e->settings->invalid_is_null)
        refuse(e, index, "must not be NaN or Infinity");
    return (size_t)snprintf(text, NUMBER_TEXT, "null");
}

/* ---- objects */

struct key {
    const char *string; /* which its table keeps; NULL: the key is a number */
    size_t len;
    char digits[NUMBER_TEXT];
    bool is_integer;
    lua_Integer integer;
    lua_Number number;
};

static const char *key_text(const struct key *key) {
    return key->string ? key->string : key->digits;
}

static int compare_keys(const void *a, const void *b) {
    const struct key *p = a, *q = b;
    int order = memcmp(key_text(p), key_text(q), p->len < q->len ? p->len : q->len);
    if (order == 0)
        order = (p->len > q->len) - (p->len < q->len);
    if (order == 0) /* 1 and "1", or two floats with the same rounded digits */
        order = (p->string != NULL) - (q->string != NULL);
    return order != 0 ? order : (p->number > q->number) - (p->number < q->number);
}

static void take_key(const struct encoder *e, int index, struct key *key) {
    *key = (struct key){0};
    int type = lua_type(e->L, index);
    if (type == LUA_TSTRING) {
        key->string = lua_tolstring(e->L, index, &key->len);
    } else if (type == LUA_TNUMBER) {
        key->len = format_number(e, index, key->digits);
        key->is_integer = lua_isinteger(e->L, index);
        key->integer = lua_tointeger(e->L, index);
        key->number = lua_tonumber(e->L, index);
    } else {
        refuse(e, index, "table key must be a number or string");
    }
}

static void push_key(lua_State *L, const struct key *key) {
    if (key->string)
        lua_pushlstring(L, key->string, key->len);
    else if (key->is_integer)
        lua_pushinteger(L, key->integer);
    else
        lua_pushnumber(L, key->number);
}

/* The keys are sorted, so that all members of a cluster write the same text. */
static void encode_object(struct encoder *e, int table, size_t count, int depth) {
    lua_State *L = e->L;
    struct key few[FEW_KEYS];
    struct key *keys = count > FEW_KEYS ? lua_newuserdatauv(L, count * sizeof *keys, 0) : few;
    size_t n = 0;
    for (lua_pushnil(L); n < count && lua_next(L, table) != 0; lua_pop(L, 1))
        take_key(e, -2, &keys[n++]);
    qsort(keys, n, sizeof *keys, compare_keys);
    put(e, "{", 1);
    for (size_t i = 0; i < n; i++) {
        if (i > 0)
            put(e, ",", 1);
        encode_string(e, key_text(&keys[i]), keys[i].len);
        put(e, ":", 1);
        push_key(L, &keys[i]);
        lua_rawget(L, table);
        encode_value(e, lua_gettop(L), depth);
        lua_pop(L, 1);
    }
    put(e, "}", 1);
}

/* ---- tables */

static void encode_array(struct encoder *e, int table, size_t length, int depth) {
    put(e, "[", 1);
    for (size_t i = 1; i <= length; i++) {
        if (i > 1)
            put(e, ",", 1);
        lua_rawgeti(e->L, table, (lua_Integer)i);
        encode_value(e, lua_gettop(e->L), depth);
        lua_pop(e->L, 1);
    }
    put(e, "]", 1);
}

/* Counts the pairs of a table. Returns its greatest key, or -1 if a key is no index of an array. */
static lua_Integer greatest_index(lua_State *L, int table, lua_Integer *count) {
    lua_Integer greatest = 0;
    for (lua_pushnil(L); lua_next(L, table) != 0; lua_pop(L, 1), ++*count) {
        lua_Integer key = lua_isinteger(L, -2) ? lua_tointeger(L, -2) : 0;
        if (key < 1)
            greatest = -1;
        else if (greatest >= 0 && key > greatest)
            greatest = key;
    }
    return greatest;
}

static void encode_fields(struct encoder *e, int table, int depth) {
    const struct settings *s = e->settings;
    const void *metatable = ln_metatable(e->L, table);
    if (metatable == s->array_mt) {
        encode_array(e, table, lua_rawlen(e->L, table), depth);
        return;
    }
    lua_Integer count = 0;
    lua_Integer length = greatest_index(e->L, table, &count);
    bool is_sparse = length > 0 && s->sparse_ratio > 0 && length > s->sparse_safe &&
                     (length - 1) / count >= s->sparse_ratio;
    if (is_sparse && !s->converts_sparse)
        refuse(e, table, "excessively sparse array");
    bool is_empty_object = length == 0 && s->empty_is_object && metatable != s->empty_array_mt;
    if (length < 0 || is_sparse || is_empty_object)
        encode_object(e, table, (size_t)count, depth);
    else
        encode_array(e, table, (size_t)length, depth);
}

static void encode_table(struct encoder *e, int table, int depth) {
    lua_State *L = e->L;
    if (depth >= e->settings->max_depth) {
        lua_pushfstring(L, "Cannot serialise, excessive nesting (%d)", depth + 1);
        lua_error(L);
    }
    luaL_checkstack(L, 8, NULL);
    int top = lua_gettop(L);
    if (ln_push_viewed(L, table))
        encode_table(e, top + 1, depth + 1);
    else
        encode_fields(e, table, depth + 1);
    lua_settop(L, top);
}

/* index is absolute. */
static void encode_value(struct encoder *e, int index, int depth) {
    lua_State *L = e->L;
    int type = lua_type(L, index);
    if (type == LUA_TSTRING) {
        size_t len = 0;
        const char *text = lua_tolstring(L, index, &len);
        encode_string(e, text, len);
    } else if (type == LUA_TNUMBER) {
        char text[NUMBER_TEXT];
        put(e, text, format_number(e, index, text));
    } else if (type == LUA_TBOOLEAN) {
        const char *word = lua_toboolean(L, index) ? "true" : "false";
        put(e, word, strlen(word));
    } else if (type == LUA_TTABLE) {
        encode_table(e, index, depth);
    } else if (type == LUA_TNIL || lua_touserdata(L, index) == e->settings->types->null ||
               ln_is_null_pointer(L, index) || luaL_testudata(L, index, LN_RESP_NULL_TYPE)) {
        put(e, "null", 4);
    } else if (luaL_testudata(L, index, LN_EMPTY_ARRAY_TYPE)) {
        put(e, "[]", 2);
    } else {
        refuse(e, index, "type not supported");
    }
}

/* ---- the module */

static int encode(lua_State *L) {
    const struct settings *settings = lua_touserdata(L, lua_upvalueindex(1));
    lua_settop(L, OUTPUT_INDEX);
    if (ln_msgpack_is_metered(L, VALUE_INDEX))
        (void)ln_msgpack_charge(L, settings->types, VALUE_INDEX, SIZE_MAX, LN_JSON_MAX_DEPTH);
    char first[FIRST_OUTPUT];
    struct encoder e = {L, settings, first, 0, sizeof first};
    encode_value(&e, VALUE_INDEX, 0);
    lua_pushlstring(L, e.output, e.len);
    return 1;
}

static lua_Integer integer_field(lua_State *L, const char *name, lua_Integer max) {
    lua_getfield(L, 1, name);
    lua_Integer value = lua_tointeger(L, -1);
    lua_pop(L, 1);
    return value < 0 ? 0 : value < max ? value : max;
}

static bool boolean_field(lua_State *L, const char *name) {
    lua_getfield(L, 1, name);
    bool value = lua_toboolean(L, -1);
    lua_pop(L, 1);
    return value;
}

static int new_encoder(lua_State *L) {
    for (int i = 1; i <= 3; i++)
        luaL_checktype(L, i, LUA_TTABLE);
    const struct ln_msgpack_types *types = ln_msgpack_push_types(L);
    lua_settop(L, 3);
    *(struct settings *)lua_newuserdatauv(L, sizeof(struct settings), 0) = (struct settings){
        .types = types,
        .array_mt = lua_topointer(L, 2),
        .empty_array_mt = lua_topointer(L, 3),
        .max_depth = integer_field(L, "max_depth", LN_JSON_MAX_DEPTH),
        .precision = integer_field(L, "precision", MAX_PRECISION),
        .sparse_ratio = integer_field(L, "sparse_ratio", LUA_MAXINTEGER),
        .sparse_safe = integer_field(L, "sparse_safe", LUA_MAXINTEGER),
        .converts_sparse = boolean_field(L, "converts_sparse"),
        .empty_is_object = boolean_field(L, "empty_is_object"),
        .escapes_slash = boolean_field(L, "escapes_slash"),
        .invalid_is_null = boolean_field(L, "invalid_is_null"),
    };
    lua_insert(L, 2);
    lua_pushcclosure(L, encode, 3); /* it keeps the metatables whose addresses it compares */
    return 1;
}

static int get_nothing(lua_State *L) {
    lua_pushnil(L);
    return 1;
}

static int count_nothing(lua_State *L) {
    lua_pushinteger(L, 0);
    return 1;
}

static int iterate_nothing(lua_State *L) {
    lua_pushcfunction(L, get_nothing);
    return 1;
}

static int refuse_write(lua_State *L) {
    return luaL_error(L, "cjson.empty_array cannot be changed; for a list that you fill, use "
                         "setmetatable({}, cjson.array_mt)");
}

/* It reads like an empty table. It is a userdata as in OpenResty, because code from there copies
 * or fills whatever has the type "table". */
static void push_empty_array(lua_State *L) {
    static const luaL_Reg metamethods[] = {{"__index", get_nothing},
                                           {"__len", count_nothing},
                                           {"__newindex", refuse_write},
                                           {"__pairs", iterate_nothing},
                                           {NULL, NULL}};
    lua_newuserdatauv(L, 0, 0);
    luaL_newmetatable(L, LN_EMPTY_ARRAY_TYPE);
    luaL_setfuncs(L, metamethods, 0);
    lua_setmetatable(L, -2);
}

static const luaL_Reg functions[] = {{"new", new_encoder}, {NULL, NULL}};

int luaopen_lunode_cjson_encoder(lua_State *L) {
    luaL_requiref(L, "lunode.msgpack", luaopen_lunode_msgpack, 0); /* it makes the null */
    luaL_newlib(L, functions);
    push_empty_array(L);
    lua_setfield(L, -2, "empty_array");
    return 1;
}
