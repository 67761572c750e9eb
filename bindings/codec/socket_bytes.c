/* lunode.socket_bytes: the input buffer of LuaSocket's and OpenResty's sockets, and the conversion
 * of their output to a string. Libraries make several calls for each element of a reply, so these
 * must cost no more than in the originals. Types are in lunode.meta.lua. */
#include "buffer.h"
#include "common.h"

#include <errno.h>
#include <stdio.h>
#include <string.h>

#define BUFFER_TYPE "lunode.socket.buffer"

enum { MAX_NESTING = 100, NUMBER_TEXT = 32 };

/* ---- input */

struct input {
    const void *tag;
    struct ln_buffer bytes;
    size_t max_result;
    size_t searched; /* bytes at the front that are known to contain no LF */
};

static const char input_tag = 0;

static struct input *check_input(lua_State *L) {
    return ln_check_tagged(L, &input_tag, sizeof(struct input), BUFFER_TYPE);
}

static void consume(struct input *in, size_t count) {
    ln_buffer_consume(&in->bytes, count);
    in->searched = 0;
    if (ln_buffer_len(&in->bytes) == 0)
        ln_buffer_trim(&in->bytes);
}

/* Both originals drop every CR of a line, and not only the one before its LF. */
static void push_line(lua_State *L, const char *line, size_t len) {
    if (len > 0 && line[len - 1] == '\r')
        len--;
    if (!memchr(line, '\r', len)) {
        lua_pushlstring(L, line, len);
        return;
    }
    luaL_Buffer result;
    luaL_buffinit(L, &result);
    for (size_t i = 0; i < len; i++)
        if (line[i] != '\r')
            luaL_addchar(&result, line[i]);
    luaL_pushresult(&result);
}

static int take_line(lua_State *L, struct input *in) {
    const char *data = ln_buffer_data(&in->bytes);
    size_t size = ln_buffer_len(&in->bytes);
    const char *end = memchr(data + in->searched, '\n', size - in->searched);
    if (!end) {
        in->searched = size;
        return 0;
    }
    size_t len = (size_t)(end - data);
    bool has_cr = len > 0 && end[-1] == '\r';
    if (len - has_cr > in->max_result)
        return 0;
    push_line(L, data, len);
    consume(in, len + 1);
    return 1;
}

static int take_count(lua_State *L, struct input *in, size_t count) {
    lua_pushlstring(L, ln_buffer_data(&in->bytes), count);
    consume(in, count);
    return 1;
}

static int input_match(lua_State *L) {
    struct input *in = check_input(L);
    int type = lua_type(L, 2);
    if (type == LUA_TNUMBER) {
        size_t count = (size_t)lua_tointeger(L, 2); /* a fraction gives 0 */
        bool is_there = count > 0 && count <= ln_buffer_len(&in->bytes) && count <= in->max_result;
        return is_there ? take_count(L, in, count) : 0;
    }
    if (type == LUA_TSTRING) {
        size_t len = 0;
        const char *pattern = lua_tolstring(L, 2, &len);
        return len == 2 && memcmp(pattern, "*l", 2) == 0 ? take_line(L, in) : 0;
    }
    return lua_isnoneornil(L, 2) ? take_line(L, in) : 0;
}

static size_t check_count(lua_State *L, const struct input *in) {
    size_t size = ln_buffer_len(&in->bytes);
    lua_Integer count = luaL_optinteger(L, 2, (lua_Integer)size);
    luaL_argcheck(L, count >= 0, 2, "a count must not be negative");
    return (size_t)count < size ? (size_t)count : size;
}

static int input_take(lua_State *L) {
    struct input *in = check_input(L);
    return take_count(L, in, check_count(L, in));
}

static int input_last(lua_State *L) {
    const struct input *in = check_input(L);
    size_t count = check_count(L, in);
    lua_pushlstring(L, ln_buffer_data(&in->bytes) + ln_buffer_len(&in->bytes) - count, count);
    return 1;
}

static int input_find(lua_State *L) {
    const struct input *in = check_input(L);
    size_t len = 0;
    const char *separator = luaL_checklstring(L, 2, &len);
    const char *data = ln_buffer_data(&in->bytes);
    const char *found = memmem(data, ln_buffer_len(&in->bytes), separator, len);
    if (!found)
        return 0;
    lua_pushinteger(L, found - data);
    return 1;
}

static int input_size(lua_State *L) {
    lua_pushinteger(L, (lua_Integer)ln_buffer_len(&check_input(L)->bytes));
    return 1;
}

static int input_append(lua_State *L) {
    struct input *in = check_input(L);
    size_t len = 0;
    const char *data = luaL_checklstring(L, 2, &len);
    if (ln_buffer_append(&in->bytes, data, len) != LN_OK)
        return luaL_error(L, "%s", ln_status_text(-ENOMEM));
    lua_pushinteger(L, (lua_Integer)ln_buffer_len(&in->bytes));
    return 1;
}

static int input_clear(lua_State *L) {
    struct input *in = check_input(L);
    consume(in, ln_buffer_len(&in->bytes));
    return 0;
}

static int new_input(lua_State *L) {
    lua_Integer max_result = luaL_checkinteger(L, 1);
    struct input *in = lua_newuserdatauv(L, sizeof *in, 0);
    *in = (struct input){.tag = &input_tag, .max_result = (size_t)max_result};
    luaL_setmetatable(L, BUFFER_TYPE);
    return 1;
}

/* ---- output */

/* Appends the value on top of the stack, and pops it. */
static void add_scalar(lua_State *L, luaL_Buffer *out, int type) {
    char text[NUMBER_TEXT];
    if (type == LUA_TSTRING) {
        luaL_addvalue(out);
    } else if (lua_isinteger(L, -1)) {
        lua_Integer n = lua_tointeger(L, -1);
        uint64_t magnitude = n < 0 ? 0 - (uint64_t)n : (uint64_t)n;
        size_t at = sizeof text;
        do
            text[--at] = (char)('0' + magnitude % 10);
        while ((magnitude /= 10) > 0);
        if (n < 0)
            text[--at] = '-';
        lua_pop(L, 1);
        luaL_addlstring(out, text + at, sizeof text - at);
    } else if (type == LUA_TNUMBER) { /* LuaJIT has one type of number, so 2.0 is "2" */
        (void)snprintf(text, sizeof text, "%.14g", lua_tonumber(L, -1));
        lua_pop(L, 1);
        luaL_addstring(out, text);
    } else {
        luaL_error(L, "bad argument #1 to 'send' (bad data type %s found)", lua_typename(L, type));
    }
}

/* Pushes the concatenation of the list at the absolute index. */
static void push_flattened(lua_State *L, int list, int depth) {
    if (depth == MAX_NESTING)
        luaL_error(L, "bad argument #1 to 'send' (lists are nested too deeply)");
    luaL_checkstack(L, 4, NULL);
    luaL_Buffer out;
    luaL_buffinit(L, &out);
    lua_Integer count = (lua_Integer)lua_rawlen(L, list);
    for (lua_Integer i = 1; i <= count; i++) {
        int type = lua_rawgeti(L, list, i);
        if (type == LUA_TTABLE) {
            push_flattened(L, lua_gettop(L), depth + 1);
            lua_remove(L, -2);
            type = LUA_TSTRING;
        }
        add_scalar(L, &out, type);
    }
    luaL_pushresult(&out);
}

static int flatten(lua_State *L) {
    lua_settop(L, 1);
    int type = lua_type(L, 1);
    if (type == LUA_TTABLE) {
        push_flattened(L, 1, 0);
    } else if (type == LUA_TNIL || type == LUA_TBOOLEAN) {
        (void)luaL_tolstring(L, 1, NULL);
    } else if (type != LUA_TSTRING) {
        luaL_Buffer out;
        luaL_buffinit(L, &out);
        lua_pushvalue(L, 1);
        add_scalar(L, &out, type);
        luaL_pushresult(&out);
    }
    return 1;
}

static const luaL_Reg input_methods[] = {
    {"append", input_append}, {"take", input_take},   {"last", input_last}, {"find", input_find},
    {"size", input_size},     {"clear", input_clear}, {NULL, NULL}};

static const luaL_Reg functions[] = {
    {"buffer", new_input}, {"flatten", flatten}, {"match", input_match}, {NULL, NULL}};

int luaopen_lunode_socket_bytes(lua_State *L) {
    ln_new_type(L, BUFFER_TYPE, input_methods, input_clear);
    ln_finalize_lazily(L, BUFFER_TYPE);
    luaL_newlib(L, functions);
    return 1;
}
