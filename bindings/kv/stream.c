/* lunode.stream: ids and entries of streams, as bytes and as clients have them. Types in
 * lunode.meta.lua. */
#include "common.h"
#include "resp.h"
#include "view.h"

#include <string.h>

enum { ID_BYTES = 16, ID_TEXT = 41 }; /* two numbers of up to 20 digits */

static uint64_t read_number(const char *bytes) {
    uint64_t number = 0;
    for (int i = 0; i < 8; i++)
        number = number << 8 | (unsigned char)bytes[i];
    return number;
}

static void write_number(char *bytes, uint64_t number) {
    for (int i = 8; i-- > 0; number >>= 8)
        bytes[i] = (char)(number & 0xFF);
}

static size_t format_number(uint64_t number, char *to) {
    char digits[20];
    size_t len = 0;
    do
        digits[len++] = (char)('0' + number % 10);
    while ((number /= 10) > 0);
    for (size_t i = 0; i < len; i++)
        to[i] = digits[len - 1 - i];
    return len;
}

static size_t format_id(const char *id, char text[ID_TEXT]) {
    size_t len = format_number(read_number(id), text);
    text[len++] = '-';
    return len + format_number(read_number(id + 8), text + len);
}

static const char *check_id(lua_State *L, int index) {
    size_t len;
    const char *id = luaL_checklstring(L, index, &len);
    luaL_argcheck(L, len == ID_BYTES, index, "16 bytes expected");
    return id;
}

static int stream_text(lua_State *L) {
    char text[ID_TEXT];
    size_t len = format_id(check_id(L, 1), text);
    lua_pushlstring(L, text, len);
    return 1;
}

/* False: it is not written as two plain numbers below 2^63. */
static bool read_id(const char *text, size_t len, char id[ID_BYTES]) {
    int64_t milliseconds, sequence;
    const char *dash = len > 1 ? memchr(text + 1, '-', len - 1) : NULL;
    if (!dash || !ln_resp_parse_integer(text, dash, &milliseconds) ||
        !ln_resp_parse_integer(dash + 1, text + len, &sequence) || milliseconds < 0 || sequence < 0)
        return false;
    write_number(id, (uint64_t)milliseconds);
    write_number(id + 8, (uint64_t)sequence);
    return true;
}

static int stream_read(lua_State *L) {
    size_t words = ln_count_words(L, 1), len;
    lua_Integer first = luaL_optinteger(L, 2, 1);
    luaL_argcheck(L, first >= 1, 2, "at least 1 expected");
    size_t skipped = (size_t)first - 1, count = words > skipped ? words - skipped : 0;
    luaL_Buffer buffer;
    char *ids = luaL_buffinitsize(L, &buffer, count * ID_BYTES);
    bool plain = true;
    for (size_t i = 0; i < count && plain; i++) {
        const char *word = ln_word_at(L, 1, skipped + i, &len);
        plain = read_id(word, len, ids + i * ID_BYTES);
    }
    luaL_pushresultsize(&buffer, plain ? count * ID_BYTES : 0);
    if (!plain)
        lua_pushnil(L);
    return 1;
}

/* ---- what XADD is sent */

struct usual {
    size_t first; /* word of the fields */
    int64_t most; /* -1: it does not trim */
    bool approximate;
};

static bool is_word(lua_State *L, size_t i, const char *expected) {
    size_t len;
    const char *word = ln_word_at(L, 1, i, &len);
    return len == strlen(expected) && strncasecmp(word, expected, len) == 0;
}

/* KEY [MAXLEN [=|~] COUNT] * FIELD VALUE …; false: something else. */
static bool read_usual(lua_State *L, size_t count, struct usual *u) {
    size_t at = 1, len;
    *u = (struct usual){.most = -1};
    if (count >= 6 && is_word(L, 1, "maxlen")) {
        u->approximate = is_word(L, 2, "~");
        at = u->approximate || is_word(L, 2, "=") ? 3 : 2;
        const char *most = ln_word_at(L, 1, at++, &len);
        if (!ln_resp_parse_integer(most, most + len, &u->most) || u->most < 0)
            return false;
    }
    u->first = at + 1;
    return count > u->first && (count - u->first) % 2 == 0 && is_word(L, at, "*");
}

static void add_head(luaL_Buffer *buffer, char type, size_t count) {
    char *head = luaL_prepbuffsize(buffer, 24);
    head[0] = type;
    size_t len = 1 + format_number(count, head + 1);
    head[len++] = '\r';
    head[len++] = '\n';
    luaL_addsize(buffer, len);
}

static int stream_added(lua_State *L) {
    size_t count = ln_count_words(L, 1), len;
    struct usual u;
    if (count < 4 || !read_usual(L, count, &u))
        return 0;
    const char *key = ln_word_at(L, 1, 0, &len);
    lua_pushlstring(L, key, len);
    luaL_Buffer buffer;
    luaL_buffinit(L, &buffer);
    add_head(&buffer, '*', count - u.first);
    for (size_t i = u.first; i < count; i++) {
        const char *word = ln_word_at(L, 1, i, &len);
        add_head(&buffer, '$', len);
        luaL_addlstring(&buffer, word, len);
        luaL_addlstring(&buffer, "\r\n", 2);
    }
    luaL_pushresult(&buffer);
    if (u.most < 0)
        return 2;
    lua_pushinteger(L, u.most);
    lua_pushboolean(L, u.approximate);
    return 4;
}

static int stream_next(lua_State *L) {
    char id[ID_BYTES];
    memcpy(id, check_id(L, 1), ID_BYTES);
    uint64_t now = (uint64_t)luaL_checkinteger(L, 2), milliseconds = read_number(id),
             sequence = read_number(id + 8) + 1;
    if (milliseconds < now) {
        milliseconds = now;
        sequence = 0;
    } else if (sequence == 0 && ++milliseconds == 0) {
        return 0;
    }
    write_number(id, milliseconds);
    write_number(id + 8, sequence);
    lua_pushlstring(L, id, ID_BYTES);
    return 1;
}

/* ---- what ranges reply */

/* The string at a place of the list at 1, which keeps it. */
static const char *string_at(lua_State *L, lua_Integer place, size_t *len) {
    if (lua_rawgeti(L, 1, place) != LUA_TSTRING)
        luaL_argerror(L, 1, "strings expected");
    const char *text = lua_tolstring(L, -1, len);
    lua_pop(L, 1);
    return text;
}

static void add_entry(luaL_Buffer *buffer, const char *id, const char *fields, size_t len) {
    char text[ID_TEXT];
    size_t text_len = format_id(id, text);
    add_head(buffer, '*', 2);
    add_head(buffer, '$', text_len);
    luaL_addlstring(buffer, text, text_len);
    luaL_addlstring(buffer, "\r\n", 2);
    luaL_addlstring(buffer, fields, len);
}

static int stream_encode(lua_State *L) {
    luaL_checktype(L, 1, LUA_TTABLE);
    lua_Integer count = (lua_Integer)lua_rawlen(L, 1) / 2;
    size_t id_len, len;
    luaL_Buffer buffer;
    luaL_buffinit(L, &buffer);
    add_head(&buffer, '*', (size_t)count);
    for (lua_Integer i = 1; i <= count; i++) {
        const char *id = string_at(L, 2 * i - 1, &id_len), *fields = string_at(L, 2 * i, &len);
        luaL_argcheck(L, id_len == ID_BYTES, 1, "ids of 16 bytes expected");
        add_entry(&buffer, id, fields, len);
    }
    luaL_pushresult(&buffer);
    return 1;
}

static const luaL_Reg stream_functions[] = {{"text", stream_text},     {"read", stream_read},
                                            {"encode", stream_encode}, {"added", stream_added},
                                            {"next", stream_next},     {NULL, NULL}};

int luaopen_lunode_stream(lua_State *L) {
    luaL_newlib(L, stream_functions);
    return 1;
}
