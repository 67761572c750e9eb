/* lunode.base64: bytes as text of 64 letters, and back. Types in lunode.meta.lua. */
#include "common.h"

static const char alphabet[] = "ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789+/";

/* The six bits of a letter; of what is none, more than that. */
static unsigned value_of(unsigned c) {
    if (c >= 'A' && c <= 'Z')
        return c - 'A';
    if (c >= 'a' && c <= 'z')
        return c - 'a' + 26;
    if (c >= '0' && c <= '9')
        return c - '0' + 52;
    return c == '+' || c == '-' ? 62 : c == '/' || c == '_' ? 63 : 64; /* base64url too */
}

static int base64_encode(lua_State *L) {
    size_t len;
    const unsigned char *bytes = (const unsigned char *)luaL_checklstring(L, 1, &len);
    size_t groups = len / 3 + (len % 3 != 0);
    luaL_Buffer buffer;
    char *out = luaL_buffinitsize(L, &buffer, groups * 4);
    for (size_t i = 0; i < len; i += 3, out += 4) {
        size_t left = len - i;
        unsigned bits = (unsigned)bytes[i] << 16;
        bits |= left > 1 ? (unsigned)bytes[i + 1] << 8 : 0;
        bits |= left > 2 ? bytes[i + 2] : 0;
        out[0] = alphabet[bits >> 18];
        out[1] = alphabet[bits >> 12 & 63];
        out[2] = left > 1 ? alphabet[bits >> 6 & 63] : '=';
        out[3] = left > 2 ? alphabet[bits & 63] : '=';
    }
    luaL_pushresultsize(&buffer, groups * 4);
    return 1;
}

static int base64_decode(lua_State *L) {
    size_t len, size = 0;
    const unsigned char *text = (const unsigned char *)luaL_checklstring(L, 1, &len);
    luaL_Buffer buffer;
    char *out = luaL_buffinitsize(L, &buffer, len / 4 * 3 + 3);
    unsigned bits = 0, count = 0;
    for (size_t i = 0; i < len; i++) {
        unsigned value = value_of(text[i]);
        if (text[i] == '=') /* the bits before padding are filler, also if another text follows */
            count = 0;
        if (value > 63)
            continue;
        bits = bits << 6 | value;
        count += 6;
        if (count >= 8) {
            count -= 8;
            out[size++] = (char)(bits >> count & 255);
        }
    }
    luaL_pushresultsize(&buffer, size);
    return 1;
}

static const luaL_Reg base64_functions[] = {
    {"decode", base64_decode},
    {"encode", base64_encode},
    {NULL, NULL},
};

int luaopen_lunode_base64(lua_State *L) {
    luaL_newlib(L, base64_functions);
    return 1;
}
