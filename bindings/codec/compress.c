/* lunode.compress: gzip (RFC 1952) by zlib, and Snappy's raw format. Types in lunode.meta.lua.
 * Output is collected in memory of Lua's, so it counts toward the limit of an operation. */
#include "common.h"

#include <errno.h>
#include <limits.h>
#include <math.h>
#include <snappy-c.h>
#include <string.h>
#define ZLIB_CONST
#include <zlib.h>

#define STREAM_TYPE "lunode.compress.stream"

enum {
    DEFAULT_MAX_BYTES = 64 << 20,
    DEFAULT_LEVEL = 6,
    MEMORY_LEVEL = 8,                  /* zlib's default */
    GZIP_WINDOW_BITS = MAX_WBITS + 16, /* zlib's way to ask for gzip */
    MIN_OUTPUT = 1024,                 /* bytes of a first buffer */
    TRUSTED_RATIO = 32, /* of a declared size to the input; Snappy cannot expand that much */
};

static const char *check_bytes(lua_State *L, int index, size_t *len) {
    luaL_checktype(L, index, LUA_TSTRING);
    const char *bytes = lua_tolstring(L, index, len);
    luaL_argcheck(L, *len <= INT_MAX, index, "less than 2 GiB expected");
    return bytes;
}

/* Each function has one option: an integer in a range. math.huge stands for the largest integer. */
static lua_Integer check_option(lua_State *L, int index, const char *name, lua_Integer fallback,
                                lua_Integer max) {
    if (lua_isnoneornil(L, index))
        return fallback;
    luaL_checktype(L, index, LUA_TTABLE);
    ln_check_names(L, index, (const char *const[]){name, NULL});
    int type = lua_getfield(L, index, name), is_integer = 0;
    lua_Integer value = lua_tointegerx(L, -1, &is_integer);
    bool is_infinite = lua_tonumber(L, -1) == HUGE_VAL;
    lua_pop(L, 1);
    if (type == LUA_TNIL)
        return fallback;
    value = is_infinite ? LUA_MAXINTEGER : value;
    if (type != LUA_TNUMBER || !(is_integer || is_infinite) || value < 0 || value > max)
        luaL_error(L, "option '%s' must be an integer from 0 to %I", name, max);
    return value;
}

static size_t check_max_bytes(lua_State *L, int index) {
    return (size_t)check_option(L, index, "max_bytes", DEFAULT_MAX_BYTES, LUA_MAXINTEGER);
}

static int set_too_large(struct ln_detail *detail, size_t max_bytes) {
    return ln_detail_set(detail, -EMSGSIZE,
                         "the decompressed data is larger than %zu bytes (max_bytes)", max_bytes);
}

/* ---- gzip */

struct stream {
    z_stream z;
    bool is_open;
    bool inflates;
    bool is_complete; /* inflating: the input so far ends with a member whose checksum was right */
    size_t size, max_bytes; /* of all output */
    int status;             /* once it has failed, every call fails */
    struct ln_detail detail;
};

/* The size of zlib's state, from zconf.h. */
static int state_kib(const struct stream *s) {
    return s->inflates ? 40 : 256;
}

static void close_stream(struct stream *s) {
    if (!s->is_open)
        return;
    (void)(s->inflates ? inflateEnd(&s->z) : deflateEnd(&s->z));
    ln_native_remove(state_kib(s));
    s->is_open = false;
}

static int stream_close(lua_State *L) {
    close_stream(luaL_checkudata(L, 1, STREAM_TYPE));
    return 0;
}

/* Pushes a stream with the options at the index. */
static struct stream *new_stream(lua_State *L, bool inflates, int options) {
    size_t max_bytes = inflates ? check_max_bytes(L, options) : LUA_MAXINTEGER;
    int level = inflates ? 0 : (int)check_option(L, options, "level", DEFAULT_LEVEL, 9);
    struct stream *s = lua_newuserdatauv(L, sizeof *s, 0);
    *s = (struct stream){.inflates = inflates, .max_bytes = max_bytes};
    luaL_setmetatable(L, STREAM_TYPE);
    int rc = inflates ? inflateInit2(&s->z, GZIP_WINDOW_BITS)
                      : deflateInit2(&s->z, level, Z_DEFLATED, GZIP_WINDOW_BITS, MEMORY_LEVEL,
                                     Z_DEFAULT_STRATEGY);
    if (rc != Z_OK)
        luaL_error(L, "%s", ln_status_text(-ENOMEM));
    s->is_open = true;
    ln_native_add(L, state_kib(s));
    return s;
}

/* Inflates until the input is used up or the output is full. */
static int inflate_members(struct stream *s) {
    do {
        if (s->is_complete) { /* zeros may pad a member, and another one may follow */
            for (; s->z.avail_in > 0 && *s->z.next_in == 0; s->z.avail_in--)
                s->z.next_in++;
            if (s->z.avail_in == 0)
                return LN_OK;
            (void)inflateReset(&s->z);
        }
        int rc = inflate(&s->z, Z_NO_FLUSH);
        s->is_complete = rc == Z_STREAM_END;
        if (rc == Z_MEM_ERROR)
            return ln_detail_set(&s->detail, -ENOMEM, "%s", ln_status_text(-ENOMEM));
        if (rc != Z_OK && rc != Z_STREAM_END && rc != Z_BUF_ERROR)
            return ln_detail_set(&s->detail, -EPROTO, "invalid gzip data: %s",
                                 s->z.msg ? s->z.msg : zError(rc));
    } while (s->is_complete);
    return LN_OK;
}

/* Passes the input through zlib, and pushes all output or a failure. `flush` is zlib's, and
 * `capacity` the expected size of the output. */
static int run(lua_State *L, struct stream *s, const char *input, size_t len, int flush,
               size_t capacity) {
    if (s->status != LN_OK)
        return ln_push_failure(L, s->status, &s->detail);
    if (!s->is_open)
        return luaL_error(L, "the stream is finished; create a new one");
    /* This stays if Lua runs out of memory below, because the output so far is then lost. */
    s->status = ln_detail_set(&s->detail, -ENOMEM, "an earlier call ran out of memory");
    s->z.next_in = (const Bytef *)input;
    s->z.avail_in = (uInt)len;
    size_t allowed = s->max_bytes - s->size, used = 0;
    int status = LN_OK;
    luaL_Buffer output;
    luaL_buffinit(L, &output);
    for (capacity += MIN_OUTPUT;; capacity *= 2) {
        /* Lua would round a small last step up, past the limit. One more byte shows an excess. */
        capacity = capacity > allowed / 2 ? allowed + 1 : capacity;
        uInt space = capacity - used > UINT_MAX ? UINT_MAX : (uInt)(capacity - used);
        s->z.next_out = (Bytef *)luaL_prepbuffsize(&output, space);
        s->z.avail_out = space;
        if (s->inflates)
            status = inflate_members(s);
        else
            (void)deflate(&s->z, flush); /* it only reports a lack of input or space */
        luaL_addsize(&output, space - s->z.avail_out);
        used = luaL_bufflen(&output);
        if (status == LN_OK && used > allowed)
            status = set_too_large(&s->detail, s->max_bytes);
        if (status != LN_OK || s->z.avail_out > 0)
            break;
    }
    if (status == LN_OK && flush == Z_FINISH && s->inflates && !s->is_complete)
        status = ln_detail_set(&s->detail, -EPROTO, "the gzip data is truncated");
    if (status != LN_OK || flush == Z_FINISH)
        close_stream(s);
    if (status == LN_OK)
        luaL_pushresult(&output);
    s->z.next_out = NULL;
    s->size += used;
    s->status = status;
    return status == LN_OK ? 1 : ln_push_failure(L, status, &s->detail);
}

static int stream_update(lua_State *L) {
    ln_check_excess(L, 3, "stream:update", "call it once for each string");
    struct stream *s = luaL_checkudata(L, 1, STREAM_TYPE);
    size_t len;
    const char *input = check_bytes(L, 2, &len);
    return run(L, s, input, len, Z_NO_FLUSH, s->inflates ? 4 * len : len / 2);
}

static int stream_flush(lua_State *L) {
    ln_check_excess(L, 2, "stream:flush", "pass it to `update`");
    return run(L, luaL_checkudata(L, 1, STREAM_TYPE), "", 0, Z_SYNC_FLUSH, 0);
}

static int stream_finish(lua_State *L) {
    ln_check_excess(L, 2, "stream:finish", "pass it to `update`");
    return run(L, luaL_checkudata(L, 1, STREAM_TYPE), "", 0, Z_FINISH, 0);
}

static int compress_gzip_stream(lua_State *L) {
    new_stream(L, false, 1);
    return 1;
}

static int compress_gunzip_stream(lua_State *L) {
    new_stream(L, true, 1);
    return 1;
}

static int compress_gzip(lua_State *L) {
    size_t len;
    const char *input = check_bytes(L, 1, &len);
    return run(L, new_stream(L, false, 2), input, len, Z_FINISH, len / 2);
}

static int compress_gunzip(lua_State *L) {
    size_t len, declared = 0;
    const char *input = check_bytes(L, 1, &len);
    /* The last four bytes claim the size of the last member, in little-endian order. */
    for (size_t i = 1; i <= 4 && i <= len; i++)
        declared = declared << 8 | (unsigned char)input[len - i];
    size_t expected = declared / TRUSTED_RATIO < len ? declared : len * TRUSTED_RATIO;
    return run(L, new_stream(L, true, 2), input, len, Z_FINISH, expected);
}

/* ---- Snappy */

static int compress_snappy(lua_State *L) {
    ln_check_excess(L, 2, "compress.snappy", "concatenate the strings");
    size_t len;
    const char *input = check_bytes(L, 1, &len);
    size_t size = snappy_max_compressed_length(len);
    luaL_Buffer buffer;
    (void)snappy_compress(input, len, luaL_buffinitsize(L, &buffer, size), &size);
    luaL_pushresultsize(&buffer, size);
    return 1;
}

static int push_invalid_snappy(lua_State *L, const char *reason) {
    struct ln_detail detail;
    int status = ln_detail_set(&detail, -EPROTO, "invalid Snappy data: %s", reason);
    return ln_push_failure(L, status, &detail);
}

static int compress_unsnappy(lua_State *L) {
    static const char FRAMED[] = "\xff\x06\0\0sNaPpY";
    size_t len, size = 0;
    const char *input = check_bytes(L, 1, &len);
    size_t max_bytes = check_max_bytes(L, 2);
    if (len >= sizeof FRAMED - 1 && memcmp(input, FRAMED, sizeof FRAMED - 1) == 0)
        return push_invalid_snappy(L, "it has the framing format, not the raw one");
    if (snappy_uncompressed_length(input, len, &size) != SNAPPY_OK)
        return push_invalid_snappy(L, "it does not start with a length");
    if (size / TRUSTED_RATIO > len)
        return push_invalid_snappy(L, "it is too short for the length that it declares");
    if (size > max_bytes) {
        struct ln_detail detail;
        return ln_push_failure(L, set_too_large(&detail, max_bytes), &detail);
    }
    luaL_Buffer buffer;
    if (snappy_uncompress(input, len, luaL_buffinitsize(L, &buffer, size), &size) != SNAPPY_OK)
        return push_invalid_snappy(L, "it is corrupt or truncated");
    luaL_pushresultsize(&buffer, size);
    return 1;
}

static const luaL_Reg stream_methods[] = {
    {"finish", stream_finish},
    {"flush", stream_flush},
    {"update", stream_update},
    {NULL, NULL},
};

static const luaL_Reg compress_functions[] = {
    {"gunzip", compress_gunzip},
    {"gunzip_stream", compress_gunzip_stream},
    {"gzip", compress_gzip},
    {"gzip_stream", compress_gzip_stream},
    {"snappy", compress_snappy},
    {"unsnappy", compress_unsnappy},
    {NULL, NULL},
};

int luaopen_lunode_compress(lua_State *L) {
    ln_new_type(L, STREAM_TYPE, stream_methods, stream_close);
    luaL_newlib(L, compress_functions);
    return 1;
}
