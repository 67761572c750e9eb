#include "json_reader.h"

#include "decoder.h"
#include "msgpack_value.h"

#include <errno.h>
#include <float.h>
#include <math.h>
#include <string.h>
#include <yyjson.h>

static bool refuse(struct ln_json_reader *reader, const char *reason, size_t consumed) {
    reader->error = reason;
    reader->consumed = consumed;
    return false;
}

/* ---- building values */

struct builder {
    lua_State *L;
    struct ln_json_reader *reader;
    int types;
};

static bool push_value(const struct builder *b, yyjson_val *value, int depth_left);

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

/* yyjson leaves a number as text that ends with a NUL, so that its type and rounding are Lua's. */
static bool push_number(const struct builder *b, const char *text, size_t len) {
    if (push_short_number(b->L, text, len))
        return true;
    if (lua_stringtonumber(b->L, text) != 0 && isfinite(lua_tonumber(b->L, -1)))
        return true;
    size_t end = (size_t)(text + len - b->reader->document->str_pool);
    return refuse(b->reader, "a number that is too large", end);
}

static bool push_array(const struct builder *b, yyjson_val *array, int depth_left) {
    size_t i = 0, count = 0;
    yyjson_val *value = NULL;
    lua_createtable(b->L, (int)yyjson_arr_size(array), 0);
    yyjson_arr_foreach(array, i, count, value) {
        if (!push_value(b, value, depth_left))
            return false;
        lua_rawseti(b->L, -2, (lua_Integer)i + 1);
    }
    return true;
}

static bool push_object(const struct builder *b, yyjson_val *object, int depth_left) {
    size_t i = 0, count = 0;
    yyjson_val *key = NULL, *value = NULL;
    lua_createtable(b->L, 0, (int)yyjson_obj_size(object));
    yyjson_obj_foreach(object, i, count, key, value) {
        lua_pushlstring(b->L, unsafe_yyjson_get_str(key), unsafe_yyjson_get_len(key));
        if (!push_value(b, value, depth_left))
            return false;
        lua_rawset(b->L, -3);
    }
    /* Without the tag, an object that is emptied would become an array. */
    lua_getiuservalue(b->L, b->types, LN_MSGPACK_USER_MAP);
    lua_setmetatable(b->L, -2);
    return true;
}

/* Fails without a reason if the value is nested too deeply, because only `scan` can tell where. */
static bool push_value(const struct builder *b, yyjson_val *value, int depth_left) {
    switch (unsafe_yyjson_get_type(value)) {
    case YYJSON_TYPE_STR:
        lua_pushlstring(b->L, unsafe_yyjson_get_str(value), unsafe_yyjson_get_len(value));
        return true;
    case YYJSON_TYPE_RAW:
        return push_number(b, unsafe_yyjson_get_raw(value), unsafe_yyjson_get_len(value));
    case YYJSON_TYPE_BOOL:
        lua_pushboolean(b->L, unsafe_yyjson_get_bool(value));
        return true;
    case YYJSON_TYPE_ARR:
        return depth_left > 0 && push_array(b, value, depth_left - 1);
    case YYJSON_TYPE_OBJ:
        return depth_left > 0 && push_object(b, value, depth_left - 1);
    default:
        lua_getiuservalue(b->L, b->types, LN_MSGPACK_USER_NULL);
        return true;
    }
}

/* ---- limits. yyjson has none, and takes 16 bytes for each value before any can be counted. */

/* Returns the index of the quote that closes the string at text[start], or len if there is none. */
static size_t string_end(const char *text, size_t start, size_t len) {
    for (const char *at = text + start;
         (at = memchr(at + 1, '"', (size_t)(text + len - at - 1)));) {
        const char *backslashes = at;
        while (backslashes[-1] == '\\')
            backslashes--;
        if ((at - backslashes) % 2 == 0)
            return (size_t)(at - text);
    }
    return len;
}

static void refuse_count(const struct builder *b, size_t limit, const char *what, size_t consumed) {
    (void)refuse(b->reader, lua_pushfstring(b->L, "more than %I %s", (LUAI_UACINT)limit, what),
                 consumed);
}

/* Refuses the text at the first byte that exceeds a limit, if there is one. Returns the text, or a
 * copy on the stack with spaces for the form feeds and vertical tabs between its tokens, which we
 * accept and yyjson does not. */
static const char *scan(const struct builder *b, const char *text, size_t len,
                        struct ln_json_limits limits) {
    size_t tables = 0, keys = 0, own_keys[LN_JSON_MAX_DEPTH + 1] = {0};
    int depth = 0;
    char *copy = NULL;
    for (size_t i = 0; i < len && !b->reader->error; i++) {
        switch (text[i]) {
        case '"':
            i = string_end(text, i, len);
            break;
        case '[':
        case '{':
            if (depth == limits.depth) {
                refuse_count(b, (size_t)depth, "arrays and objects in each other", i + 1);
            } else if (++tables > limits.tables) {
                b->reader->too_large = true;
                refuse_count(b, limits.tables, "arrays and objects", i + 1);
            } else {
                own_keys[++depth] = 0;
            }
            break;
        case ']':
        case '}':
            if (depth > 0)
                depth--;
            break;
        case ':':
            if (++own_keys[depth] > LN_JSON_FREE_KEYS && ++keys > limits.keys) {
                b->reader->too_large = true;
                refuse_count(b, limits.keys, "keys in large objects", i + 1);
            }
            break;
        case '\f':
        case '\v':
            if (!copy)
                copy = memcpy(lua_newuserdatauv(b->L, len, 0), text, len);
            copy[i] = ' ';
            break;
        default:
            break;
        }
    }
    return copy ? copy : text;
}

/* ---- parsing */

static bool parse(const struct builder *b, const char *text, size_t len, yyjson_read_flag numbers,
                  yyjson_read_err *error) {
    /* The cast is safe, because yyjson works on a copy unless it is told otherwise. */
    b->reader->document = yyjson_read_opts((char *)text, len, numbers, NULL, error);
    if (error->code == YYJSON_READ_ERROR_MEMORY_ALLOCATION)
        luaL_error(b->L, "%s", ln_status_text(-ENOMEM));
    return b->reader->document != NULL;
}

void ln_json_reader_free(struct ln_json_reader *reader) {
    yyjson_doc_free(reader->document);
    *reader = (struct ln_json_reader){0};
}

bool ln_json_read(lua_State *L, struct ln_json_reader *reader, int types, const char *text,
                  size_t len, struct ln_json_limits limits) {
    enum { MAX_UNSCANNED = 256 << 10 }; /* bytes */
    const struct builder b = {L, reader, types};
    yyjson_read_err error;
    int top = lua_gettop(L);
    luaL_checkstack(L, 2 * limits.depth + LUA_MINSTACK, NULL); /* a table and a key at each level */

    /* A short text takes little memory, and can exceed only the depth. So it is scanned only to
     * find out why it has failed. */
    if (len <= MAX_UNSCANNED && len <= limits.tables && len <= limits.keys) {
        if (parse(&b, text, len, YYJSON_READ_NUMBER_AS_RAW, &error) &&
            push_value(&b, yyjson_doc_get_root(reader->document), limits.depth))
            return true;
        ln_json_reader_free(reader);
        lua_settop(L, top);
    }

    /* The part before an exceeded limit is parsed too, since a missing quote or bracket there would
     * be the true cause. */
    text = scan(&b, text, len, limits);
    if (reader->error)
        len = reader->consumed;
    if (parse(&b, text, len, YYJSON_READ_NUMBER_AS_RAW, &error))
        return push_value(&b, yyjson_doc_get_root(reader->document), limits.depth);
    if (reader->error && error.code == YYJSON_READ_ERROR_UNEXPECTED_END)
        return false;
    /* When yyjson leaves numbers as text, it notices a missing digit one byte too late: in "[1.]",
     * as the end of the data. */
    if (error.code == YYJSON_READ_ERROR_INVALID_NUMBER ||
        error.code == YYJSON_READ_ERROR_UNEXPECTED_END)
        (void)parse(&b, text, len, YYJSON_READ_BIGNUM_AS_RAW, &error);
    reader->too_large = false;
    return refuse(reader, len > 0 ? error.msg : "input data is empty",
                  error.pos < len ? error.pos + 1 : len);
}
