/* store:chunks: the elements of long lists (core/types/chunks.h). */
#include "buffer.h"
#include "chunks.h"
#include "kv_methods.h"
#include "resp_value.h"
#include "view.h"

#include <errno.h>
#include <limits.h>
#include <string.h>

static const struct ln_accessor_type box_type;

struct chunks_box {
    struct ln_accessor base;
    struct ln_buffer found; /* of the call under way; freed later where that raised */
    struct ln_chunks chunks;
};

/* For a call on the prefix at index 2. */
static struct chunks_box *begin(lua_State *L) {
    struct chunks_box *box = ln_check_accessor(L, &box_type);
    size_t len;
    const char *prefix = luaL_checklstring(L, 2, &len);
    luaL_argcheck(L, len <= LN_CHUNKS_PREFIX, 2, "at most 64 bytes expected");
    ln_chunks_begin(&box->chunks, *box->base.store, prefix, len);
    return box;
}

static uint64_t check_number(lua_State *L, int index) {
    return (uint64_t)luaL_checkinteger(L, index);
}

static uint64_t check_count(lua_State *L, int index) {
    lua_Integer count = luaL_checkinteger(L, index);
    luaL_argcheck(L, count >= 0, index, "out of range");
    return (uint64_t)count;
}

/* False: an element is missing. */
static bool check(lua_State *L, const struct chunks_box *box, int rc) {
    return ln_check_found(L, rc, &box->chunks.detail);
}

static int chunks_get(lua_State *L) {
    struct chunks_box *box = begin(L);
    struct ln_packed_piece element;
    if (!check(L, box, ln_chunks_get(&box->chunks, check_number(L, 3), &element)))
        return 0;
    lua_pushlstring(L, element.data, element.len);
    return 1;
}

static int chunks_put(lua_State *L) {
    struct chunks_box *box = begin(L);
    size_t len;
    uint64_t number = check_number(L, 3);
    const char *element = ln_check_bytes(L, 4, &len);
    (void)check(L, box, ln_chunks_set(&box->chunks, number, element, len));
    return 0;
}

static int chunks_push(lua_State *L) {
    struct chunks_box *box = begin(L);
    size_t len, skip = (size_t)luaL_optinteger(L, 6, 0);
    uint64_t number = check_number(L, 3), step = lua_toboolean(L, 4) ? UINT64_MAX : 1;
    bool is_list = lua_istable(L, 5);
    size_t count = is_list ? lua_rawlen(L, 5) : 1;
    int rc = LN_OK;
    for (size_t i = skip; rc == LN_OK && i < count; i++, number += step) {
        const char *element = is_list ? ln_word_at(L, 5, i, &len) : ln_check_bytes(L, 5, &len);
        rc = ln_chunks_push(&box->chunks, number, element, len);
    }
    (void)check(L, box, rc == LN_OK ? ln_chunks_end(&box->chunks) : rc);
    return 0;
}

static int chunks_take(lua_State *L) {
    struct chunks_box *box = begin(L);
    struct ln_packed_piece element;
    if (!check(L, box, ln_chunks_take(&box->chunks, check_number(L, 3), &element)))
        return 0;
    if (lua_toboolean(L, 4))
        ln_view_push_result(L, element.data, element.len);
    else
        lua_pushlstring(L, element.data, element.len);
    (void)check(L, box, ln_chunks_end(&box->chunks));
    return 1;
}

static int chunks_delete(lua_State *L) {
    struct chunks_box *box = begin(L);
    uint64_t first = check_number(L, 3), count = check_count(L, 4);
    (void)check(L, box, ln_chunks_delete(&box->chunks, first, count));
    return 0;
}

/* ---- many of them */

/* A list on top of the stack. */
struct ranging {
    lua_State *L;
    lua_Integer count;
};

static int on_ranged(void *arg, uint64_t number, const struct ln_packed_piece *element) {
    struct ranging *r = arg;
    (void)number;
    lua_pushlstring(r->L, element->data, element->len);
    lua_rawseti(r->L, -2, ++r->count);
    return LN_OK;
}

static int chunks_range(lua_State *L) {
    struct chunks_box *box = begin(L);
    uint64_t first = check_number(L, 3), count = check_count(L, 4);
    bool reverse = lua_toboolean(L, 5);
    struct ranging ranging = {L, 0};
    lua_createtable(L, count < INT_MAX ? (int)count : 0, 0);
    return check(L, box, ln_chunks_walk(&box->chunks, first, count, reverse, on_ranged, &ranging));
}

static int on_replied(void *arg, uint64_t number, const struct ln_packed_piece *element) {
    (void)number;
    return ln_resp_put_bulk(arg, element->data, element->len);
}

static int chunks_reply(lua_State *L) {
    struct chunks_box *box = begin(L);
    uint64_t first = check_number(L, 3), count = check_count(L, 4);
    struct ln_buffer *out = ln_resp_rows_begin();
    int rc = out ? ln_chunks_walk(&box->chunks, first, count, lua_toboolean(L, 5), on_replied, out)
                 : -ENOMEM;
    if (rc != LN_OK)
        ln_resp_rows_trim();
    if (!check(L, box, rc))
        return 0;
    ln_resp_push_rows(L, LN_RESP_ARRAY, (size_t)count);
    return 1;
}

struct search {
    struct ln_buffer *found; /* numbers */
    struct ln_packed_piece value;
    uint64_t limit, count;
};

static int on_searched(void *arg, uint64_t number, const struct ln_packed_piece *element) {
    struct search *s = arg;
    if (element->len != s->value.len ||
        (element->len > 0 && memcmp(element->data, s->value.data, element->len) != 0))
        return LN_OK;
    int rc = ln_buffer_append(s->found, &number, sizeof number);
    return rc == LN_OK && ++s->count == s->limit ? LN_EOF : rc;
}

static int chunks_find(lua_State *L) {
    struct chunks_box *box = begin(L);
    uint64_t first = check_number(L, 3), count = check_count(L, 4), number;
    lua_Integer limit = luaL_checkinteger(L, 6);
    struct search s = {.found = &box->found, .limit = limit > 0 ? (uint64_t)limit : UINT64_MAX};
    s.value.data = luaL_checklstring(L, 5, &s.value.len);
    ln_buffer_free(&box->found);
    int rc = ln_chunks_walk(&box->chunks, first, count, lua_toboolean(L, 7), on_searched, &s);
    if (!check(L, box, rc == LN_EOF ? LN_OK : rc))
        return 0;
    lua_createtable(L, s.count < INT_MAX ? (int)s.count : 0, 0);
    for (uint64_t i = 0; i < s.count; i++) {
        memcpy(&number, ln_buffer_data(&box->found) + i * sizeof number, sizeof number);
        lua_pushinteger(L, (lua_Integer)number);
        lua_rawseti(L, -2, (lua_Integer)i + 1);
    }
    ln_buffer_free(&box->found);
    return 1;
}

/* ---- in between */

static struct ln_chunks_list check_list(lua_State *L) {
    return (struct ln_chunks_list){check_number(L, 3), check_count(L, 4)};
}

static int chunks_insert(lua_State *L) {
    struct chunks_box *box = begin(L);
    struct ln_chunks_list list = check_list(L);
    uint64_t position = check_number(L, 5);
    size_t len;
    const char *element = luaL_checklstring(L, 6, &len);
    luaL_argcheck(L, position <= list.count, 5, "out of range");
    if (!check(L, box, ln_chunks_insert(&box->chunks, &list, position, element, len)))
        return 0;
    lua_pushinteger(L, (lua_Integer)list.first);
    return 1;
}

static int chunks_remove(lua_State *L) {
    struct chunks_box *box = begin(L);
    struct ln_chunks_list list = check_list(L);
    luaL_checktype(L, 5, LUA_TTABLE);
    size_t count = lua_rawlen(L, 5);
    uint64_t *positions = lua_newuserdatauv(L, (count + 1) * sizeof *positions, 0);
    for (size_t i = 0; i < count; i++) {
        lua_rawgeti(L, 5, (lua_Integer)i + 1);
        positions[i] = check_number(L, -1);
        luaL_argcheck(L, positions[i] < list.count && (i == 0 || positions[i] > positions[i - 1]),
                      5, "positions in order expected");
        lua_pop(L, 1);
    }
    if (!check(L, box, ln_chunks_remove(&box->chunks, &list, positions, count)))
        return 0;
    lua_pushinteger(L, (lua_Integer)list.first);
    return 1;
}

/* ---- from and to one string */

struct packing {
    struct ln_buffer *out;
    size_t most;
};

static int on_packed(void *arg, uint64_t number, const struct ln_packed_piece *element) {
    struct packing *p = arg;
    char *at;
    (void)number;
    if (element->len + LN_PIECE_HEAD > p->most - ln_buffer_len(p->out))
        return LN_EOF;
    int rc = ln_buffer_reserve(p->out, LN_PIECE_HEAD + element->len, &at);
    if (rc != LN_OK)
        return rc;
    ln_piece_head(at, element->len);
    if (element->len > 0)
        memcpy(at + LN_PIECE_HEAD, element->data, element->len);
    ln_buffer_commit(p->out, LN_PIECE_HEAD + element->len);
    return LN_OK;
}

/* Gathered beside Lua, whose buffers would leave as much garbage again. */
static int chunks_pack(lua_State *L) {
    struct chunks_box *box = begin(L);
    uint64_t first = check_number(L, 3), count = check_count(L, 4);
    lua_Integer most = luaL_checkinteger(L, 5);
    size_t len;
    const char *head = luaL_checklstring(L, 6, &len);
    struct packing p = {&box->found, len + (most < 0 ? 0 : (size_t)most)};
    ln_buffer_free(&box->found);
    int rc = ln_buffer_append(&box->found, head, len);
    if (rc == LN_OK)
        rc = ln_chunks_walk(&box->chunks, first, count, false, on_packed, &p);
    if (rc == LN_EOF || !check(L, box, rc))
        return 0;
    lua_pushlstring(L, ln_buffer_data(&box->found), ln_buffer_len(&box->found));
    ln_buffer_free(&box->found);
    return 1;
}

static int chunks_unpack(lua_State *L) {
    struct chunks_box *box = begin(L);
    const char *element;
    size_t len;
    uint64_t first = check_number(L, 3), number = first;
    struct ln_pieces pieces = ln_check_pieces(L, 4);
    int rc = LN_OK;
    while (rc == LN_OK && ln_next_piece(&pieces, &element, &len))
        rc = ln_chunks_push(&box->chunks, number++, element, len);
    (void)check(L, box, rc == LN_OK ? ln_chunks_end(&box->chunks) : rc);
    if (!pieces.good)
        return 0;
    lua_pushinteger(L, (lua_Integer)(number - first));
    return 1;
}

static int chunks_free(lua_State *L) {
    struct chunks_box *box = luaL_checkudata(L, 1, box_type.name);
    ln_value_release(&box->chunks.value);
    ln_buffer_free(&box->found);
    return 0;
}

int ln_store_chunks_new(lua_State *L) {
    (void)ln_accessor_new(L, &box_type);
    return 1;
}

static const luaL_Reg chunks_methods[] = {
    {"get", chunks_get},
    {"put", chunks_put},
    {"push", chunks_push},
    {"take", chunks_take},
    {"range", chunks_range},
    {"reply", chunks_reply},
    {"find", chunks_find},
    {"insert", chunks_insert},
    {"remove", chunks_remove},
    {"delete", chunks_delete},
    {"pack", chunks_pack},
    {"unpack", chunks_unpack},
    {NULL, NULL},
};

static const struct ln_accessor_type box_type = {"lunode.chunks", sizeof(struct chunks_box),
                                                 chunks_methods, chunks_free};
