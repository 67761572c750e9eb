/* store:read_span and store:write_span: a long byte string that is stored in rows of a fixed size.
 *
 *   row = prefix index:u32be → the bytes from index × size on
 *
 * Bytes that no row has, because it is missing or short, are zeros. store:put_part changes a part
 * of one row. */
#include "store_methods.h"

enum { MAX_PREFIX = 32, MAX_ROW_SIZE = 16 << 10, MAX_PATCHED = 32 << 10 };

/* The part of a span that is in one row; `advance` moves it to the next row. */
struct cursor {
    char key[MAX_PREFIX + sizeof(uint32_t)];
    size_t key_len, row_size;
    size_t offset, left; /* of the rest of the span */
    size_t start, len;   /* within the row */
};

/* Moves past the current part. False: the span has ended. */
static bool advance(struct cursor *c) {
    c->offset += c->len;
    c->left -= c->len;
    uint32_t index = htobe32((uint32_t)(c->offset / c->row_size));
    memcpy(c->key + c->key_len - sizeof index, &index, sizeof index);
    c->start = c->offset % c->row_size;
    c->len = c->left < c->row_size - c->start ? c->left : c->row_size - c->start;
    return c->len > 0;
}

/* (self, prefix, size, offset, …) */
static struct cursor check_span(lua_State *L, size_t len) {
    size_t prefix_len;
    const char *prefix = luaL_checklstring(L, 2, &prefix_len);
    luaL_argcheck(L, prefix_len <= MAX_PREFIX, 2, "at most 32 bytes expected");
    lua_Integer size = luaL_checkinteger(L, 3);
    luaL_argcheck(L, size > 0 && size <= MAX_ROW_SIZE, 3, "from 1 to 16384 expected");
    struct cursor c = {.key_len = prefix_len + sizeof(uint32_t),
                       .row_size = (size_t)size,
                       .offset = ln_check_size(L, 4),
                       .left = len};
    memcpy(c.key, prefix, prefix_len);
    return c;
}

static void copy_padded(char *out, size_t len, const struct ln_value *value, size_t start) {
    size_t stored = value->len > start ? value->len - start : 0;
    stored = stored < len ? stored : len;
    if (stored > 0)
        memcpy(out, value->data + start, stored);
    memset(out + stored, 0, len - stored);
}

int ln_store_read_span(lua_State *L) {
    struct ln_store *store = ln_check_store(L);
    size_t len = ln_check_size(L, 5);
    struct cursor c = check_span(L, len);
    luaL_Buffer buffer;
    char *out = luaL_buffinitsize(L, &buffer, len);
    for (; advance(&c); out += c.len) {
        struct ln_value value = {0};
        (void)ln_read_row(L, store, c.key, c.key_len, &value);
        copy_padded(out, c.len, &value, c.start);
        ln_value_release(&value);
    }
    luaL_pushresultsize(&buffer, len);
    return 1;
}

/* Returns whether the row is new. */
static bool patch_row(lua_State *L, struct ln_store *store, const struct cursor *c,
                      const char *bytes) {
    char row[MAX_ROW_SIZE];
    struct ln_value value = {0};
    bool found = ln_read_row(L, store, c->key, c->key_len, &value);
    size_t kept = value.len < c->row_size ? value.len : c->row_size;
    size_t len = kept > c->start + c->len ? kept : c->start + c->len;
    copy_padded(row, len, &value, 0);
    ln_value_release(&value);
    memcpy(row + c->start, bytes, c->len);
    ln_check_written(L, ln_store_put(store, c->key, c->key_len, row, len));
    return !found;
}

int ln_store_write_span(lua_State *L) {
    struct ln_store *store = ln_check_store(L);
    size_t len;
    const char *bytes = luaL_checklstring(L, 5, &len);
    struct cursor c = check_span(L, len);
    bool replaces = lua_toboolean(L, 6);
    luaL_argcheck(L, !replaces || c.offset % c.row_size == 0, 4, "the start of a row expected");
    lua_Integer created = 0;
    for (; advance(&c); bytes += c.len) {
        if (replaces)
            ln_check_written(L, ln_store_put(store, c.key, c.key_len, bytes, c.len));
        created += replaces || patch_row(L, store, &c, bytes);
    }
    lua_pushinteger(L, created);
    return 1;
}

int ln_store_put_part(lua_State *L) {
    struct ln_store *store = ln_check_store(L);
    char row[MAX_PATCHED];
    size_t key_len, len;
    const char *key = luaL_checklstring(L, 2, &key_len);
    size_t offset = ln_check_size(L, 3);
    const char *bytes = luaL_checklstring(L, 4, &len);
    struct ln_value value = {0};
    (void)ln_read_row(L, store, key, key_len, &value);
    size_t size = value.len > offset + len ? value.len : offset + len;
    if (size <= sizeof row)
        copy_padded(row, size, &value, 0);
    ln_value_release(&value);
    if (size > sizeof row)
        return luaL_error(L, "put_part: the value would be longer than 32 KiB; use put");
    memcpy(row + offset, bytes, len);
    ln_check_written(L, ln_store_put(store, key, key_len, row, size));
    lua_pushinteger(L, (lua_Integer)size);
    return 1;
}
