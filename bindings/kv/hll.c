/* lunode.hll: HyperLogLogs in strings. Types in lunode.meta.lua. */
#include "hll.h"
#include "common.h"
#include "status.h"
#include "store_rows.h"
#include "view.h"

#include <string.h>

#define REGISTERS_TYPE "lunode.hll.registers"

static const char registers_tag = 0;

struct registers {
    const void *tag;
    uint8_t of[LN_HLL_REGISTERS];
};

/* A string, and the HyperLogLog behind its first bytes. */
struct value {
    const char *text;
    size_t head;
    struct ln_hll hll;
};

static bool test_value(lua_State *L, int index, struct value *v) {
    size_t len;
    v->text = luaL_checklstring(L, index, &len);
    lua_Integer at = luaL_checkinteger(L, index + 1);
    luaL_argcheck(L, at > 0 && (lua_Unsigned)at <= len + 1, index + 1, "outside of the string");
    v->head = (size_t)at - 1;
    v->hll.data = (uint8_t *)v->text + v->head;
    v->hll.len = len - v->head;
    return ln_hll_test(v->hll.data, v->hll.len);
}

static struct value check_value(lua_State *L, int index) {
    struct value v;
    if (!test_value(L, index, &v))
        luaL_argerror(L, index, "no HyperLogLog is there");
    return v;
}

/* Copies the value to where it can be changed: on the stack, if there is room. */
struct room {
    char small[LN_HLL_DENSE + 16];
};

static char *edit(lua_State *L, struct value *v, struct room *room) {
    size_t len = v->head + v->hll.len, most = v->head + LN_HLL_DENSE;
    most = len > most ? len : most;
    char *copy = most <= sizeof room->small ? room->small : lua_newuserdatauv(L, most, 0);
    memcpy(copy, v->text, len);
    v->hll.data = (uint8_t *)copy + v->head;
    return copy;
}

static int hll_test(lua_State *L) {
    struct value v;
    lua_pushboolean(L, test_value(L, 1, &v));
    return 1;
}

static int push_edited(lua_State *L, const struct value *v, const char *text) {
    lua_pushlstring(L, text, v->head + v->hll.len);
    return 1;
}

/* Adds the words of the list at `index`, from the i-th on. Most are there already: the value is
 * copied for the first one that is not, to *edited. */
static int add_words(lua_State *L, struct value *v, int index, size_t i, struct room *room,
                     char **edited) {
    size_t count = ln_count_words(L, index), len;
    int rc = LN_OK;
    *edited = NULL;
    for (; i < count && rc >= 0; i++) {
        const char *element = ln_word_at(L, index, i, &len);
        rc = *edited ? 0 : ln_hll_has(&v->hll, element, len);
        if (rc == 0) {
            *edited = *edited ? *edited : edit(L, v, room);
            rc = ln_hll_add(&v->hll, element, len);
        }
    }
    return rc;
}

static int hll_add(lua_State *L) {
    struct value v = check_value(L, 1);
    struct room room;
    char *edited;
    lua_Integer first = luaL_checkinteger(L, 4);
    luaL_argcheck(L, first > 0, 4, "a place in the list expected");
    int rc = add_words(L, &v, 3, (size_t)first - 1, &room, &edited);
    if (edited)
        push_edited(L, &v, edited);
    else
        lua_pushnil(L);
    lua_pushboolean(L, rc < 0);
    return 2;
}

static int hll_cached(lua_State *L) {
    struct value v = check_value(L, 1);
    uint64_t count;
    if (!ln_hll_cached(&v.hll, &count))
        return 0;
    lua_pushinteger(L, (lua_Integer)count);
    return 1;
}

static int hll_cache(lua_State *L) {
    struct value v = check_value(L, 1);
    struct room room;
    lua_Integer count = luaL_checkinteger(L, 3);
    char *edited = edit(L, &v, &room);
    ln_hll_cache(&v.hll, (uint64_t)count);
    return push_edited(L, &v, edited);
}

/* ---- in the rows of a store, where most are: without a string of their bytes */

/* A key's row. The value is a string with this head and no more before it. */
struct row {
    struct ln_rows *rows;
    const char *key;
    size_t len;
    bool found;
    struct value value;
};

/* Of the rows at 1, of the key that is the first word at 2, with the head at 3. False: its value is
 * something else. */
static bool find_row(lua_State *L, struct row *row) {
    static const char empty[] = "?HYLL\1\0\0\0\0\0\0\0\0\0\0\x80\x7f\xff";
    row->rows = ln_store_rows_test(L, 1);
    luaL_argcheck(L, row->rows, 1, "rows of a store expected");
    luaL_argcheck(L, ln_count_words(L, 2) > 0, 2, "a key expected");
    lua_Integer head = luaL_checkinteger(L, 3);
    row->key = ln_word_at(L, 2, 0, &row->len);
    const struct ln_value *found = ln_store_rows_get(L, row->rows, row->key, row->len);
    row->found = found != NULL;
    struct value *v = &row->value;
    *v = (struct value){
        found ? found->data : empty, 1, {NULL, found ? found->len : sizeof empty - 1}};
    if (v->hll.len == 0 || (found && (unsigned char)v->text[0] != head))
        return false;
    v->hll.data = (uint8_t *)v->text + 1;
    v->hll.len--;
    return ln_hll_test(v->hll.data, v->hll.len);
}

static void put_row(lua_State *L, const struct row *row, char *edited) {
    edited[0] = (char)lua_tointeger(L, 3);
    ln_store_rows_put(L, row->rows, row->found, row->key, row->len, edited,
                      row->value.head + row->value.hll.len);
}

int ln_store_rows_hll_add(lua_State *L) {
    struct row row;
    struct room room;
    char *edited;
    if (!find_row(L, &row) || add_words(L, &row.value, 2, 1, &room, &edited) < 0)
        return 0;
    if (!row.found && !edited)
        edited = edit(L, &row.value, &room);
    if (edited)
        put_row(L, &row, edited);
    lua_pushboolean(L, edited != NULL);
    lua_pushboolean(L, !row.found);
    return 2;
}

int ln_store_rows_hll_count(lua_State *L) {
    struct row row;
    struct room room;
    uint8_t registers[LN_HLL_REGISTERS];
    uint64_t count = 0;
    if (!find_row(L, &row))
        return 0;
    bool cached = !row.found || ln_hll_cached(&row.value.hll, &count);
    if (!cached) {
        memset(registers, 0, sizeof registers);
        if (ln_hll_merge(registers, &row.value.hll) != LN_OK)
            return 0;
        count = ln_hll_estimate(registers);
        char *edited = edit(L, &row.value, &room);
        ln_hll_cache(&row.value.hll, count);
        put_row(L, &row, edited);
    }
    lua_pushinteger(L, (lua_Integer)count);
    lua_pushboolean(L, !cached);
    return 2;
}

/* ---- registers */

static int hll_registers(lua_State *L) {
    struct registers *r = lua_newuserdatauv(L, sizeof *r, 0);
    memset(r, 0, sizeof *r);
    r->tag = &registers_tag;
    luaL_setmetatable(L, REGISTERS_TYPE);
    return 1;
}

static struct registers *check_registers(lua_State *L) {
    return ln_check_tagged(L, &registers_tag, sizeof(struct registers), REGISTERS_TYPE);
}

static int registers_merge(lua_State *L) {
    struct registers *r = check_registers(L);
    struct value v = check_value(L, 2);
    lua_pushboolean(L, ln_hll_merge(r->of, &v.hll) == LN_OK);
    return 1;
}

static int registers_estimate(lua_State *L) {
    lua_pushinteger(L, (lua_Integer)ln_hll_estimate(check_registers(L)->of));
    return 1;
}

static int registers_write(lua_State *L) {
    struct registers *r = check_registers(L);
    struct value v = check_value(L, 2);
    struct room room;
    char *edited = edit(L, &v, &room);
    if (ln_hll_raise(&v.hll, r->of, lua_toboolean(L, 4)) != LN_OK)
        return 0;
    return push_edited(L, &v, edited);
}

static const luaL_Reg registers_methods[] = {
    {"merge", registers_merge},
    {"estimate", registers_estimate},
    {"write", registers_write},
    {NULL, NULL},
};

static const luaL_Reg hll_functions[] = {
    {"test", hll_test},           {"add", hll_add}, {"cached", hll_cached}, {"cache", hll_cache},
    {"registers", hll_registers}, {NULL, NULL},
};

static int drop_registers(lua_State *L) {
    (void)L;
    return 0;
}

int luaopen_lunode_hll(lua_State *L) {
    ln_new_type(L, REGISTERS_TYPE, registers_methods, drop_registers);
    luaL_newlib(L, hll_functions);
    return 1;
}
