/* The steps of ctx.tables that move bytes: copying a valid record, writing it with its index
 * entries, and reading records. Errors, scans and migrations are policy, which the hooks from
 * service/tables/init.lua supply. The layout of the rows is in service/state/indexes.lua. */
#include "handler.h"
#include "index_key.h"

#include <string.h>

/* The upvalues after those of handler.h: the hooks, and from `names` on field names. */
#define TABLE_UPVALUES(X)                                                                          \
    X(max_id), X(max_key), X(encode_record), X(check_id), X(note_write), X(check_find),            \
        X(check_names), X(checked_value), X(check_length), X(check_owner), X(delete_entry),        \
        X(refuse_row), X(refuse_value), X(first_id), X(names), X(fields), X(name), X(plain),       \
        X(is_optional), X(indexes), X(tag), X(parts), X(types), X(is_unique), X(id)
enum { UP_LAST_SHARED = UP_END - 1, TABLE_UPVALUES(AS_INDEX), UP_TABLES_END };

/* Calls a hook with the values at some absolute indexes. */
#define CALL_HOOK(L, name, results, ...)                                                           \
    call_hook(L, UP(name), results, (const int[]){__VA_ARGS__, 0})

/* Pushes a field of the schema. The type is checked because a caller can pass any table as self. */
#define NEED_FIELD(L, from, name, type)                                                            \
    luaL_argexpected(L, GET_FIELD(L, from, name) == (type), SELF, "lunode.service.table")

enum { SELF = 1 };
enum { MAX_INDEXES = 16 }; /* as in service/tables/schema.lua */
/* Of reading a record. More would abort operations that released versions let finish. */
enum { RECORD_STEPS = 40 };

static void call_hook(lua_State *L, int hook, int results, const int *arguments) {
    int count = 0;
    lua_pushvalue(L, hook);
    for (; arguments[count]; count++)
        lua_pushvalue(L, arguments[count]);
    lua_call(L, count, results);
}

static bool is_set(lua_State *L, int table, int name) {
    lua_pushvalue(L, name);
    lua_gettable(L, table);
    bool value = lua_toboolean(L, -1);
    lua_pop(L, 1);
    return value;
}

/* ---- records */

static bool has_only_names(lua_State *L, int record, int names) {
    lua_pushnil(L);
    while (lua_next(L, record) != 0) {
        lua_copy(L, -2, -1);
        if (lua_rawget(L, names) == LUA_TNIL) {
            lua_pop(L, 2);
            return false;
        }
        lua_pop(L, 1);
    }
    return true;
}

/* Whether a value has the type that is named at `plain`, for a field without further rules. */
static bool is_plain(lua_State *L, int plain, int value) {
    const char *type = lua_tostring(L, plain);
    if (!type)
        return false;
    if (lua_isinteger(L, value))
        return *type == 'i' || *type == 'n';
    int kind = lua_type(L, value);
    if (kind == LUA_TNUMBER)
        return *type == 'n' && lua_rawequal(L, value, value);
    return (kind == LUA_TSTRING && *type == 's') || (kind == LUA_TBOOLEAN && *type == 'b') ||
           (kind == LUA_TTABLE && *type == 't');
}

/* validate(self, record, base, replaced_by) */
static int tables_validate(lua_State *L) {
    enum { RECORD = SELF + 1, BASE, REPLACED_BY, NAMES, FIELDS, CLEAN, FIELD, NAME, VALUE, PLAIN };
    enum { FIELD_STEPS = 40, MAX_RESERVED = 16 }; /* a record may lack most of many fields */
    lua_settop(L, REPLACED_BY);
    NEED_FIELD(L, SELF, names, LUA_TTABLE);
    NEED_FIELD(L, SELF, fields, LUA_TTABLE);
    if (!lua_istable(L, RECORD) || !has_only_names(L, RECORD, NAMES))
        CALL_HOOK(L, check_names, 0, SELF, RECORD, BASE, REPLACED_BY);
    int count = (int)lua_rawlen(L, FIELDS);
    ln_handler_spend(L, (size_t)count * FIELD_STEPS);
    lua_createtable(L, 0, count < MAX_RESERVED ? count + 1 : MAX_RESERVED); /* with room for `id` */
    for (int i = 1; i <= count; i++) {
        lua_settop(L, CLEAN);
        lua_rawgeti(L, FIELDS, i);
        GET_FIELD(L, FIELD, name);
        lua_pushvalue(L, NAME);
        if (lua_gettable(L, RECORD) == LUA_TNIL && lua_toboolean(L, BASE)) {
            lua_copy(L, NAME, VALUE);
            lua_gettable(L, BASE);
        }
        if (lua_isnil(L, VALUE) && is_set(L, FIELD, UP(is_optional)))
            continue;
        GET_FIELD(L, FIELD, plain);
        if (!is_plain(L, PLAIN, VALUE)) {
            CALL_HOOK(L, checked_value, 1, SELF, FIELD, VALUE);
            lua_replace(L, VALUE);
        }
        lua_settop(L, VALUE);
        lua_rawset(L, CLEAN);
    }
    lua_settop(L, CLEAN);
    return 1;
}

static void set_id(lua_State *L, int record, int id) {
    lua_pushvalue(L, UP(id));
    lua_pushvalue(L, id);
    lua_rawset(L, record);
}

/* The row of the record whose id is at an index. Pushes one or two values. */
static struct ln_bytes row_of(lua_State *L, char room[LN_SHORT_TEXT], int prefix, int id) {
    NEED_FIELD(L, SELF, prefix, LUA_TSTRING);
    return ln_handler_join(L, room, 3, (const int[]){prefix, lua_gettop(L), id});
}

/* Pushes the record whose id is at an index, or nil, and returns its stored size. */
static size_t push_record(lua_State *L, int op, int prefix, int id, bool is_indexed) {
    char room[LN_SHORT_TEXT];
    ln_handler_spend(L, RECORD_STEPS);
    if (!lua_isstring(L, id))
        luaL_error(L, "an index has a %s in place of an id", luaL_typename(L, id));
    size_t size = ln_handler_read(L, op, row_of(L, room, prefix, id), true);
    int record = lua_gettop(L);
    if (lua_istable(L, record)) {
        set_id(L, record, id);
        return size;
    }
    if (is_indexed || !lua_isnil(L, record))
        CALL_HOOK(L, refuse_row, 0, SELF, id, record);
    return 0;
}

/* load(self, op, id, is_indexed) */
static int tables_load(lua_State *L) {
    enum { OP = SELF + 1, ID, IS_INDEXED, PREFIX };
    lua_settop(L, IS_INDEXED);
    NEED_FIELD(L, OP, prefix, LUA_TSTRING);
    lua_pushinteger(L, (lua_Integer)push_record(L, OP, PREFIX, ID, lua_toboolean(L, IS_INDEXED)));
    return 2;
}

/* stored(self, op, id) */
static int tables_stored(lua_State *L) {
    enum { OP = SELF + 1, ID, PREFIX };
    char room[LN_SHORT_TEXT];
    lua_settop(L, ID);
    lua_Integer len = lua_type(L, ID) == LUA_TSTRING ? (lua_Integer)lua_rawlen(L, ID) : 0;
    if (len == 0 || len > lua_tointeger(L, UP(max_id)))
        CALL_HOOK(L, check_id, 0, SELF, ID);
    ln_handler_spend(L, RECORD_STEPS);
    NEED_FIELD(L, OP, prefix, LUA_TSTRING);
    ln_handler_read(L, OP, row_of(L, room, PREFIX, ID), false);
    return 1;
}

/* ---- writes */

/* The stack of a write. INDEX to SPARE are for the index whose entries are being made. */
enum { OP = SELF + 1, ID, OLD, NEW, PREFIX, INDEXES, INDEX, TAG, PARTS, SPARE };

/* Where an index's old entry, its new one, and the end of both are in the buffer of entries. */
struct change {
    size_t before, after, end;
};

static struct ln_bytes entry_at(const luaL_Buffer *entries, size_t start, size_t end) {
    return (struct ln_bytes){luaL_buffaddr(entries) + start, end - start, 0};
}

/* Appends the entries of an index if they differ. Raises if the record cannot have the new one. */
static struct change add_changed_entries(lua_State *L, luaL_Buffer *entries, int position) {
    struct ln_index_key key = {PREFIX, TAG, PARTS, ID, SPARE, false};
    int top = lua_gettop(L);
    lua_rawgeti(L, INDEXES, position);
    lua_copy(L, -1, INDEX);
    NEED_FIELD(L, INDEX, tag, LUA_TSTRING);
    lua_copy(L, -1, TAG);
    NEED_FIELD(L, INDEX, parts, LUA_TTABLE);
    lua_copy(L, -1, PARTS);
    GET_FIELD(L, INDEX, is_unique);
    key.is_unique = lua_toboolean(L, -1);
    lua_settop(L, top);

    bool may_collide = false;
    struct change change = {.before = luaL_bufflen(entries)};
    ln_index_key_add_entry(L, &key, entries, OLD, &may_collide);
    change.after = luaL_bufflen(entries);
    ln_index_key_add_entry(L, &key, entries, NEW, &may_collide);
    change.end = luaL_bufflen(entries);
    struct ln_bytes before = entry_at(entries, change.before, change.after);
    struct ln_bytes after = entry_at(entries, change.after, change.end);
    if (before.len == after.len && memcmp(before.data, after.data, after.len) == 0)
        return (struct change){0}; /* the entry exists, or the migration will add it */
    if ((lua_Integer)after.len > lua_tointeger(L, UP(max_key)))
        CALL_HOOK(L, check_length, 0, SELF, INDEX, NEW);
    if (after.len > 0 && may_collide && ln_handler_read(L, OP, after, false) > 0) {
        ln_push_bytes(L, after);
        CALL_HOOK(L, check_owner, 0, SELF, OP, INDEX, lua_gettop(L), ID);
    }
    lua_settop(L, top);
    return change;
}

/* All entries are checked before the first is written, so a refusal changes nothing. */
static void write_entries(lua_State *L, struct ln_target target, int count) {
    char room[LN_SHORT_TEXT];
    struct change changes[MAX_INDEXES];
    struct ln_bytes id = ln_handler_encode(L, room, ID);
    if (!id.data)
        luaL_error(L, "not enough memory");
    luaL_Buffer entries;
    luaL_buffinit(L, &entries);
    for (int i = 0; i < count; i++)
        changes[i] = add_changed_entries(L, &entries, i + 1);
    for (int i = count - 1; i >= 0; i--) {
        struct change change = changes[i];
        if (change.before < change.after) {
            int top = lua_gettop(L);
            lua_rawgeti(L, INDEXES, i + 1);
            ln_push_bytes(L, entry_at(&entries, change.before, change.after));
            CALL_HOOK(L, delete_entry, 0, OP, top + 1, top + 2, ID);
            lua_settop(L, top);
        }
        if (change.after < change.end)
            ln_handler_write(L, target, entry_at(&entries, change.after, change.end), id);
    }
}

static struct ln_bytes encode_record(lua_State *L, char room[LN_SHORT_TEXT]) {
    struct ln_bytes bytes = ln_handler_encode(L, room, NEW);
    if (bytes.data)
        return bytes;
    CALL_HOOK(L, encode_record, 1, SELF, NEW);
    return ln_to_bytes(L, lua_gettop(L));
}

/* write(self, op, id, old, new) */
static int tables_write(lua_State *L) {
    char row_room[LN_SHORT_TEXT], record_room[LN_SHORT_TEXT];
    luaL_checktype(L, ID, LUA_TSTRING);
    lua_settop(L, NEW);
    NEED_FIELD(L, OP, prefix, LUA_TSTRING);
    NEED_FIELD(L, SELF, indexes, LUA_TTABLE);
    size_t count = lua_rawlen(L, INDEXES);
    luaL_argcheck(L, count <= MAX_INDEXES, SELF, "too many indexes");
    luaL_checkstack(L, 2 * LUA_MINSTACK, NULL);
    lua_settop(L, SPARE);
    bool is_kept = lua_istable(L, NEW);
    struct ln_bytes record = is_kept ? encode_record(L, record_room) : (struct ln_bytes){0};
    struct ln_bytes row = row_of(L, row_room, PREFIX, ID);
    ln_handler_spend(L, (1 + count) * LN_GET_STEPS);
    struct ln_target target = ln_handler_push_target(L, OP);
    if (count > 0)
        write_entries(L, target, (int)count);
    if (is_kept && ln_handler_is_changing_schema(L)) {
        ln_push_bytes(L, row);
        CALL_HOOK(L, note_write, 0, OP, lua_gettop(L));
    }
    ln_handler_write(L, target, row, record);
    if (is_kept)
        set_id(L, NEW, ID);
    lua_pushvalue(L, NEW);
    return 1;
}

/* ---- lookups */

/* Pushes the table's indexes, and the one whose name is at an index. */
static bool push_index(lua_State *L, int name) {
    if (!lua_istable(L, SELF) || GET_FIELD(L, SELF, indexes) != LUA_TTABLE)
        return false;
    lua_pushvalue(L, name);
    return lua_rawget(L, -2) == LUA_TTABLE && lua_type(L, name) == LUA_TSTRING;
}

/* table:find(name, ...) */
static int tables_find(lua_State *L) {
    enum { NAME = SELF + 1, FIRST_VALUE };
    if (lua_gettop(L) < NAME)
        lua_settop(L, NAME);
    int count = lua_gettop(L) - NAME, op = FIRST_VALUE + count, prefix = op + 1, index = op + 3;
    luaL_checkstack(L, 2 * LUA_MINSTACK, NULL);
    ln_handler_spend(L, LN_GET_STEPS);
    ln_handler_push_operation(L);
    if (GET_FIELD(L, op, prefix) != LUA_TSTRING || !is_set(L, op, UP(ctx)) ||
        !push_index(L, NAME) || ln_handler_is_changing_schema(L)) {
        lua_settop(L, index - 1);
        CALL_HOOK(L, check_find, 1, SELF, NAME);
    }
    struct ln_index_key inputs = {.prefix = prefix, .tag = index + 1};
    NEED_FIELD(L, index, tag, LUA_TSTRING);
    NEED_FIELD(L, index, types, LUA_TSTRING);
    size_t parts = 0;
    const char *types = lua_tolstring(L, -1, &parts);
    luaL_Buffer key;
    int invalid = ln_index_key_begin_prefix(L, &inputs, &key, types, FIRST_VALUE, count);
    int top = lua_gettop(L);
    if (invalid || count == 0) {
        lua_pushinteger(L, invalid ? invalid : 1);
        invalid ? lua_pushvalue(L, NAME + invalid) : lua_pushnil(L);
        CALL_HOOK(L, refuse_value, 0, SELF, index, top + 1, top + 2);
        return 0;
    }
    if ((size_t)count == parts && is_set(L, index, UP(is_unique))) {
        ln_handler_read(L, op, entry_at(&key, 0, luaL_bufflen(&key)), false);
    } else {
        luaL_pushresult(&key);
        lua_pushinteger(L, count);
        CALL_HOOK(L, first_id, 1, op, index, top, top + 1);
    }
    if (lua_toboolean(L, -1))
        push_record(L, op, prefix, lua_gettop(L), true);
    return 1;
}

int ln_handler_bind_tables(lua_State *L) {
    static const char *const names[] = {TABLE_UPVALUES(AS_TEXT)};
    static const luaL_Reg functions[] = {
        {"validate", tables_validate}, {"load", tables_load},   {"find", tables_find},
        {"stored", tables_stored},     {"write", tables_write}, {NULL, NULL},
    };
    luaL_checktype(L, 1, LUA_TTABLE);
    luaL_checkstack(L, UP_TABLES_END + 1, NULL);
    luaL_newlibtable(L, functions);
    for (int i = UP_state; i < UP_END; i++)
        lua_pushvalue(L, lua_upvalueindex(i));
    for (int i = UP_END; i < UP_TABLES_END; i++) {
        const char *name = names[i - UP_END];
        i < UP_names ? (void)lua_getfield(L, 1, name) : (void)lua_pushstring(L, name);
    }
    luaL_setfuncs(L, functions, UP_TABLES_END - 1);
    return 1;
}
