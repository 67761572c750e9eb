/* lunode.slot: where a user's key lives. Types in lunode.meta.lua. */
#include "common.h"
#include "kv_row.h"
#include "view.h"

static int slot_of(lua_State *L) {
    size_t len;
    const char *key = luaL_checklstring(L, 1, &len);
    lua_pushinteger(L, ln_slot_of(key, len));
    return 1;
}

static int slot_of_first(lua_State *L) {
    size_t len = 0;
    const char *key = NULL;
    if (!ln_view_test(L, 1, &key, &len)) {
        luaL_argcheck(L, ln_count_words(L, 1) > 0, 1, "the list is empty");
        key = ln_word_at(L, 1, 0, &len);
    }
    lua_pushinteger(L, ln_slot_of(key, len));
    return 1;
}

static int slot_row(lua_State *L) {
    size_t kind_len, len;
    const char *kind = luaL_checklstring(L, 1, &kind_len);
    const char *key = ln_check_bytes(L, 2, &len);
    struct ln_slot_kind parsed;
    luaL_argcheck(L, ln_slot_kind(kind, kind_len, &parsed), 1, "one byte expected");
    luaL_Buffer buffer; /* on the stack for all but long keys */
    char *row = luaL_buffinitsize(L, &buffer, LN_SLOT_ROW_BYTES + len);
    luaL_pushresultsize(&buffer, ln_row_of_key(parsed, key, len, row));
    return 1;
}

static const luaL_Reg slot_functions[] = {
    {"of", slot_of},
    {"of_first", slot_of_first},
    {"row", slot_row},
    {NULL, NULL},
};

int luaopen_lunode_slot(lua_State *L) {
    luaL_newlib(L, slot_functions);
    ln_set_integer(L, "TYPE", LN_ROW_TYPE);
    ln_set_integer(L, "HAS_EXPIRY", LN_ROW_HAS_EXPIRY);
    ln_set_integer(L, "IS_LARGE", LN_ROW_IS_LARGE);
    ln_set_integer(L, "IS_PACKED", LN_ROW_IS_PACKED);
    ln_set_integer(L, "HAS_DEADLINES", LN_ROW_HAS_DEADLINES);
    ln_set_integer(L, "MAX_INLINE", LN_ROW_MAX_INLINE);
    return 1;
}
