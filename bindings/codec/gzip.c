/* lunode.gzip: incremental gzip decompression (RFC 1952) by zlib. Types in lunode.meta.lua. Output
 * comes in bounded pieces, so the caller can stop a small input that expands without limit. */
#include "common.h"

#include <errno.h>
#include <limits.h>
#define ZLIB_CONST
#include <zlib.h>

#define DECODER_TYPE "lunode.gzip.decoder"

enum { PIECE = 64 << 10, GZIP_WINDOW_BITS = MAX_WBITS + 16 /* zlib's way to ask for gzip */ };
enum { STATE_KIB = 40 }; /* of zlib, from zconf.h */

/* User value 1 is the string that z.next_in points into. */
struct decoder {
    z_stream z;
    bool open;
    bool complete; /* the input so far ends with a member whose checksum was right */
};

static struct decoder *check_decoder(lua_State *L) {
    struct decoder *d = luaL_checkudata(L, 1, DECODER_TYPE);
    if (!d->open)
        luaL_error(L, "the decoder is closed");
    return d;
}

static int decoder_feed(lua_State *L) {
    struct decoder *d = check_decoder(L);
    size_t len = 0;
    const char *bytes = luaL_checklstring(L, 2, &len);
    luaL_argcheck(L, len <= UINT_MAX, 2, "less than 4 GiB expected");
    if (d->z.avail_in > 0)
        return luaL_error(L, "call `next` until it returns nil before feeding more input");
    lua_settop(L, 2);
    lua_setiuservalue(L, 1, 1);
    d->z.next_in = (const Bytef *)bytes;
    d->z.avail_in = (uInt)len;
    return 0;
}

static int decoder_next(lua_State *L) {
    struct decoder *d = check_decoder(L);
    Bytef piece[PIECE];
    int rc = Z_OK;
    d->z.next_out = piece;
    d->z.avail_out = PIECE;
    /* Members may follow each other, and may be empty. */
    while (d->z.avail_out == PIECE && (!d->complete || d->z.avail_in > 0)) {
        if (d->complete)
            (void)inflateReset(&d->z);
        rc = inflate(&d->z, Z_NO_FLUSH);
        d->complete = rc == Z_STREAM_END;
        if (!d->complete)
            break;
    }
    d->z.next_out = NULL;
    if (rc == Z_MEM_ERROR)
        return ln_push_failure(L, -ENOMEM, NULL);
    if (rc != Z_OK && rc != Z_STREAM_END && rc != Z_BUF_ERROR) {
        struct ln_detail detail;
        ln_detail_set(&detail, -EPROTO, "invalid gzip data: %s", d->z.msg ? d->z.msg : zError(rc));
        return ln_push_failure(L, -EPROTO, &detail);
    }
    if (d->z.avail_out == PIECE)
        lua_pushnil(L);
    else
        lua_pushlstring(L, (const char *)piece, PIECE - d->z.avail_out);
    return 1;
}

static int decoder_is_complete(lua_State *L) {
    struct decoder *d = check_decoder(L);
    lua_pushboolean(L, d->complete && d->z.avail_in == 0);
    return 1;
}

static int decoder_close(lua_State *L) {
    struct decoder *d = luaL_checkudata(L, 1, DECODER_TYPE);
    if (d->open) {
        (void)inflateEnd(&d->z);
        ln_native_remove(STATE_KIB);
    }
    d->open = false;
    return 0;
}

static int decoder_new(lua_State *L) {
    struct decoder *d = lua_newuserdatauv(L, sizeof *d, 1);
    *d = (struct decoder){0};
    luaL_setmetatable(L, DECODER_TYPE);
    if (inflateInit2(&d->z, GZIP_WINDOW_BITS) != Z_OK)
        return luaL_error(L, "%s", ln_status_text(-ENOMEM));
    d->open = true;
    ln_native_add(L, STATE_KIB);
    return 1;
}

static const luaL_Reg methods[] = {{"feed", decoder_feed},
                                   {"next", decoder_next},
                                   {"is_complete", decoder_is_complete},
                                   {"close", decoder_close},
                                   {NULL, NULL}};

static const luaL_Reg functions[] = {{"decoder", decoder_new}, {NULL, NULL}};

int luaopen_lunode_gzip(lua_State *L) {
    ln_new_type(L, DECODER_TYPE, methods, decoder_close);
    luaL_newlib(L, functions);
    return 1;
}
