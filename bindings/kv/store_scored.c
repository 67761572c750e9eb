/* store:scored: members with scores on their way from sorted sets into another one, or into a
 * reply, without a string of Lua's for each. */
#include "scored.h"
#include "store_combine.h"
#include "store_reply.h"

#include <errno.h>
#include <math.h>
#include <string.h>

enum { WIDTH = 3 }; /* of an input: prefix, count, weight */

static const struct ln_accessor_type box_type;

struct scored_box {
    struct ln_accessor base;
    struct ln_scored members;
    struct ln_buffer name; /* scratch */
};

static struct scored_box *check_box(lua_State *L) {
    return ln_check_accessor(L, &box_type);
}

static int scored_combine(lua_State *L) {
    static const char *const aggregates[] = {
        [LN_AGGREGATE_SUM] = "sum", [LN_AGGREGATE_MIN] = "min", [LN_AGGREGATE_MAX] = "max", NULL};
    struct scored_box *box = check_box(L);
    struct ln_merge merge;
    struct ln_detail detail = {.text = {0}};
    size_t count;
    enum ln_merge_how how = ln_check_how(L, 2);
    enum ln_aggregate aggregate = (enum ln_aggregate)luaL_checkoption(L, 4, "sum", aggregates);
    struct ln_merge_input *inputs = ln_check_sets(L, 3, WIDTH, &count);
    double *weights = lua_newuserdatauv(L, (count + 1) * sizeof *weights, 0);
    for (size_t i = 0; i < count; i++) {
        lua_rawgeti(L, 3, (lua_Integer)i * WIDTH + WIDTH);
        weights[i] = luaL_checknumber(L, -1);
        lua_pop(L, 1);
    }
    ln_merge_init(&merge, *box->base.store, how, inputs, count);
    int rc = ln_scored_merge(&box->members, &merge, weights, aggregate, UINT64_MAX, &detail);
    ln_merge_free(&merge);
    return ln_check_bulk(L, rc, &detail);
}

/* A member whose name is still to be made. */
static int add(struct scored_box *box, double score, const char *member, size_t len) {
    int rc = ln_member_set(&box->name, member, len);
    return rc == LN_OK ? ln_scored_add(&box->members, score, ln_buffer_data(&box->name),
                                       ln_buffer_len(&box->name))
                       : rc;
}

static int walk(struct scored_box *box, struct ln_scan *scan, size_t skip, lua_Integer limit,
                lua_Integer offset, struct ln_detail *detail) {
    struct ln_overlay_row row;
    uint64_t skipped;
    int rc = ln_scan_skip(scan, offset > 0 ? (uint64_t)offset : 0, detail, &skipped);
    while (rc == LN_OK && limit > 0 && (rc = ln_scan_next(scan, detail, &row)) == LN_OK) {
        if (row.klen < skip + LN_SCORE_BYTES)
            return -EINVAL;
        const char *key = row.key + skip;
        rc = add(box, ln_score_decode(key), key + LN_SCORE_BYTES, row.klen - skip - LN_SCORE_BYTES);
        if (rc != LN_OK)
            return rc;
        limit--;
    }
    return rc == LN_EOF ? LN_OK : rc;
}

static int scored_collect(lua_State *L) {
    struct scored_box *box = check_box(L);
    struct ln_detail detail = {.text = {0}};
    struct ln_scan *scan;
    size_t from_len, to_len;
    const char *from = luaL_checklstring(L, 2, &from_len), *to = luaL_checklstring(L, 3, &to_len);
    lua_Integer skip = luaL_checkinteger(L, 4), limit = luaL_optinteger(L, 5, LUA_MAXINTEGER);
    lua_Integer offset = luaL_optinteger(L, 6, 0);
    luaL_argcheck(L, skip >= 0, 4, "at least 0 expected");
    int rc =
        ln_store_scan(*box->base.store, from, from_len, to, to_len, lua_toboolean(L, 7), &scan);
    if (rc == LN_OK) {
        rc = walk(box, scan, (size_t)skip, limit, offset, &detail);
        ln_scan_close(scan);
    }
    return ln_check_bulk(L, rc, &detail);
}

static int scored_unpack(lua_State *L) {
    struct scored_box *box = check_box(L);
    struct ln_pieces pieces = ln_check_pieces(L, 2);
    const char *member, *score;
    size_t len, score_len;
    int rc = LN_OK;
    while (rc == LN_OK && ln_next_piece(&pieces, &member, &len)) {
        pieces.good = ln_next_piece(&pieces, &score, &score_len) && score_len == LN_SCORE_BYTES &&
                      !isnan(ln_score_decode(score));
        if (pieces.good)
            rc = add(box, ln_score_decode(score), member, len);
    }
    ln_check_bulk(L, rc, &(struct ln_detail){.text = {0}});
    lua_pushboolean(L, pieces.good && ln_scored_sort_names(&box->members));
    return 1;
}

static int scored_pack(lua_State *L) {
    struct ln_scored *s = &check_box(L)->members;
    bool scores = lua_toboolean(L, 2);
    char head[LN_PIECE_HEAD], score[LN_SCORE_BYTES];
    luaL_Buffer b;
    luaL_buffinit(L, &b);
    for (size_t i = 0; i < s->count; i++) {
        const struct ln_scored_entry *e = &s->entries[i];
        ln_piece_head(head, e->len - LN_HASH_BYTES);
        luaL_addlstring(&b, head, sizeof head);
        luaL_addlstring(&b, ln_scored_name(s, e) + LN_HASH_BYTES, e->len - LN_HASH_BYTES);
        if (!scores)
            continue;
        ln_piece_head(head, sizeof score);
        ln_score_encode(e->score, score);
        luaL_addlstring(&b, head, sizeof head);
        luaL_addlstring(&b, score, sizeof score);
    }
    luaL_pushresult(&b);
    return 1;
}

static int scored_count(lua_State *L) {
    lua_pushinteger(L, (lua_Integer)check_box(L)->members.count);
    return 1;
}

static int put_entry(struct ln_buffer *out, const struct ln_scored *s,
                     const struct ln_scored_entry *e, bool scores, int protocol) {
    const char *member = ln_scored_name(s, e) + LN_HASH_BYTES;
    size_t len = e->len - LN_HASH_BYTES;
    return scores ? ln_reply_put_scored(out, member, len, e->score, protocol)
                  : ln_resp_put_bulk(out, member, len);
}

static int scored_reply(lua_State *L) {
    struct ln_scored *s = &check_box(L)->members;
    bool scores = lua_toboolean(L, 2);
    int protocol = luaL_optinteger(L, 3, 2) == 3 ? 3 : 2, rc = LN_OK;
    struct ln_buffer *out = ln_resp_rows_begin();
    if (!out)
        return luaL_error(L, "no memory");
    ln_scored_sort(s);
    for (size_t i = 0; rc == LN_OK && i < s->count; i++)
        rc = put_entry(out, s, &s->entries[i], scores, protocol);
    if (rc != LN_OK)
        ln_resp_rows_trim();
    ln_check_bulk(L, rc, &(struct ln_detail){.text = {0}});
    ln_resp_push_rows(L, LN_RESP_ARRAY, scores && protocol == 2 ? s->count * 2 : s->count);
    return 1;
}

static int scored_put(lua_State *L) {
    struct scored_box *box = check_box(L);
    struct ln_scored_rows rows = {.store = *box->base.store};
    size_t nodes = 0;
    rows.members = luaL_checklstring(L, 2, &rows.members_len);
    rows.scores = luaL_checklstring(L, 3, &rows.scores_len);
    rows.nodes = luaL_checklstring(L, 4, &rows.nodes_len);
    ln_check_written(L, ln_scored_put(&box->members, &rows, &nodes));
    lua_pushinteger(L, (lua_Integer)nodes);
    return 1;
}

/* A million members take tens of megabytes: who has what was wanted gives them back at once. */
static int scored_close(lua_State *L) {
    struct scored_box *box = luaL_checkudata(L, 1, box_type.name);
    ln_scored_free(&box->members);
    ln_buffer_free(&box->name);
    return 0;
}

int ln_store_scored_new(lua_State *L) {
    (void)ln_accessor_new(L, &box_type);
    return 1;
}

static const luaL_Reg scored_methods[] = {
    {"combine", scored_combine}, {"collect", scored_collect}, {"unpack", scored_unpack},
    {"count", scored_count},     {"reply", scored_reply},     {"put", scored_put},
    {"close", scored_close},     {"pack", scored_pack},       {NULL, NULL},
};

static const struct ln_accessor_type box_type = {"lunode.scored", sizeof(struct scored_box),
                                                 scored_methods, scored_close};
