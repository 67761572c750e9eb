/* A set is a list of rows with a hash table of their positions. The rows and their short keys and
 * values are in blocks that only grow, so a rollback cuts the list and the blocks at a mark. */
#include "row_set.h"

#define XXH_INLINE_ALL
#include <string.h>
#include <xxhash.h>

enum {
    SHORT_VALUE = 128, /* bytes; a longer one stays a Lua string, and is never copied */
    SHORT_KEY = 48,    /* lower, because a scan needs each key as a string, too */
    MIN_BLOCK = 512,
    MAX_BLOCK = 8192,
    MIN_ROWS = 4,
    MAX_RESERVED = 1024, /* rows; an idle leader keeps this room */
    MAX_ROWS = 1 << 30,
};

/* User values. ANCHORS lists the blocks and the long strings. LOG gets the key of each write. */
enum { ROWS = 1, ANCHORS, EARLIER, LOG, USER_VALUES = LOG };

struct text {
    const char *data;
    uint32_t len;
    uint32_t anchor; /* of a long one: its position in ANCHORS */
};

struct row {
    struct text key, value;
    uint32_t hash;
    unsigned call : 31; /* that wrote it last */
    unsigned is_in_history : 1;
};

/* The value that a row had at the mark. */
struct undo {
    const struct undo *earlier;
    struct row *row;
    struct text value;
};

struct extent {
    uint32_t count, anchors;
    size_t bytes; /* of the rows' keys and values */
    char *next;   /* in the last block */
    size_t free;
};

struct ln_row_set {
    const void *tag;
    const struct ln_row_set *earlier;
    struct row **rows;
    uint32_t *slots; /* twice the capacity: a row's position from 1 on, or 0 */
    uint32_t capacity;
    struct extent now, mark;
    const struct undo *undo; /* the last one since the mark */
    unsigned call : 31;
    unsigned has_log : 1;
};

static const char tag = 0;

struct ln_row_set *ln_row_set_test(lua_State *L, int index) {
    return ln_test_tagged(L, index, &tag, sizeof(struct ln_row_set));
}

struct ln_row_set *ln_row_set_push_open(lua_State *L, int pending) {
    if (!lua_istable(L, pending))
        return NULL;
    lua_rawgeti(L, pending, 1);
    struct ln_row_set *set = ln_row_set_test(L, -1);
    if (!set)
        lua_pop(L, 1);
    return set;
}

static struct ln_bytes bytes_of(struct text text) {
    return (struct ln_bytes){text.data, text.len, 0};
}

static bool is_equal(struct text text, struct ln_bytes bytes) {
    if (text.data == bytes.data || !text.data || !bytes.data)
        return text.data == bytes.data && text.len == bytes.len;
    return text.len == bytes.len && memcmp(text.data, bytes.data, bytes.len) == 0;
}

/* ---- the hash table. Its seed differs between processes, but no result depends on it. */

static uint32_t hash_of(struct ln_bytes key) {
    return (uint32_t)XXH3_64bits_withSeed(key.data, key.len, (uintptr_t)&tag);
}

/* The slot that has the key, or the empty one where it belongs. */
static uint32_t *slot_of(const struct ln_row_set *set, uint32_t hash, struct ln_bytes key) {
    for (uint32_t at = hash;; at++) {
        uint32_t *slot = &set->slots[at & (2 * set->capacity - 1)];
        if (*slot == 0)
            return slot;
        const struct row *row = set->rows[*slot - 1];
        if (row->hash == hash && is_equal(row->key, key))
            return slot;
    }
}

static uint32_t *slot_of_row(const struct ln_row_set *set, const struct row *row) {
    return slot_of(set, row->hash, bytes_of(row->key));
}

/* Fills the slots in the order of the rows, so that emptying the last row's breaks no chain. */
static void resize(lua_State *L, struct ln_row_set *set, int index, uint32_t capacity) {
    size_t slot_bytes = 2 * (size_t)capacity * sizeof *set->slots;
    struct row **rows = lua_newuserdatauv(L, capacity * sizeof(struct row *) + slot_bytes, 0);
    if (set->now.count > capacity) { /* a finalizer has written meanwhile */
        lua_pop(L, 1);
        return;
    }
    if (set->now.count > 0)
        memcpy(rows, set->rows, set->now.count * sizeof(struct row *));
    set->rows = rows;
    set->slots = memset(rows + capacity, 0, slot_bytes);
    set->capacity = capacity;
    lua_setiuservalue(L, index, ROWS);
    for (uint32_t i = 0; i < set->now.count; i++)
        *slot_of_row(set, rows[i]) = i + 1;
}

/* ---- reads */

/* Replaces the set on top of the stack with one of its long strings. */
static void replace_with_anchored(lua_State *L, uint32_t anchor) {
    lua_getiuservalue(L, -1, ANCHORS);
    lua_rawgeti(L, -1, anchor);
    lua_replace(L, -3);
    lua_pop(L, 1);
}

bool ln_row_set_find(lua_State *L, const struct ln_row_set *set, struct ln_bytes key,
                     struct ln_bytes *value) {
    uint32_t hash = hash_of(key);
    for (int depth = 0; set; set = set->earlier, depth++) {
        uint32_t position = *slot_of(set, hash, key);
        if (position == 0)
            continue;
        struct text text = set->rows[position - 1]->value;
        *value = bytes_of(text);
        if (text.anchor) {
            lua_pushvalue(L, -1);
            for (; depth > 0; depth--) {
                lua_getiuservalue(L, -1, EARLIER);
                lua_remove(L, -2);
            }
            replace_with_anchored(L, text.anchor);
            value->index = lua_gettop(L);
        }
        return true;
    }
    return false;
}

size_t ln_row_set_count(const struct ln_row_set *set) {
    return set->now.count;
}

void ln_row_set_note_version(struct ln_row_set *set, struct ln_bytes key, struct ln_bytes value) {
    uint32_t position = *slot_of(set, hash_of(key), key);
    if (position > 0)
        set->rows[position - 1]->is_in_history = is_equal(set->rows[position - 1]->value, value);
}

bool ln_row_set_at(const struct ln_row_set *set, size_t position, struct ln_bytes *key,
                   struct ln_bytes *value) {
    const struct row *row = set->rows[position];
    *key = bytes_of(row->key);
    *value = bytes_of(row->value);
    return !row->is_in_history;
}

/* ---- writes */

static void set_anchor(lua_State *L, int index, uint32_t position, int value) {
    lua_getiuservalue(L, index, ANCHORS);
    lua_pushvalue(L, value);
    lua_rawseti(L, -2, position);
    lua_pop(L, 1);
}

/* Keeps a value alive as long as the set, or until a rollback. Runs no finalizer. */
static uint32_t anchor(lua_State *L, struct ln_row_set *set, int index, int value) {
    set_anchor(L, index, set->now.anchors + 1, value);
    return ++set->now.anchors;
}

static void add_block(lua_State *L, struct ln_row_set *set, int index) {
    size_t size = MIN_BLOCK + set->now.bytes < MAX_BLOCK ? MIN_BLOCK + set->now.bytes : MAX_BLOCK;
    char *block = lua_newuserdatauv(L, size, 0);
    anchor(L, set, index, lua_gettop(L));
    lua_pop(L, 1);
    set->now.next = block;
    set->now.free = size;
}

/* Loops, because an allocation may run a finalizer that writes. */
static void make_room(lua_State *L, struct ln_row_set *set, int index, size_t bytes) {
    while (set->now.count == set->capacity || set->now.free < bytes) {
        if (set->now.free < bytes)
            add_block(L, set, index);
        else if (set->capacity < MAX_ROWS)
            resize(L, set, index, 2 * set->capacity);
        else
            luaL_error(L, "not enough memory");
    }
}

/* Structs fill the last block from its start and bytes from its end, so neither needs padding. */
static void *copy_struct(struct ln_row_set *set, const void *data, size_t size) {
    void *start = memcpy(set->now.next, data, size);
    set->now.next += size;
    set->now.free -= size;
    return start;
}

static const char *copy_bytes(struct ln_row_set *set, struct ln_bytes bytes) {
    set->now.free -= bytes.len;
    return memcpy(set->now.next + set->now.free, bytes.data, bytes.len);
}

static void make_string(lua_State *L, struct ln_bytes *bytes) {
    if (bytes->index)
        return;
    lua_pushlstring(L, bytes->data, bytes->len);
    *bytes = ln_to_bytes(L, lua_gettop(L));
}

static inline struct text keep(lua_State *L, struct ln_row_set *set, int index,
                               struct ln_bytes bytes, size_t max_short) {
    struct text text = {bytes.data, (uint32_t)bytes.len, 0};
    if (bytes.len > max_short)
        text.anchor = anchor(L, set, index, bytes.index);
    else if (bytes.data)
        text.data = copy_bytes(set, bytes);
    return text;
}

static void log_write(lua_State *L, int index, int key) {
    lua_getiuservalue(L, index, LOG);
    lua_pushvalue(L, key);
    lua_rawseti(L, -2, (lua_Integer)lua_rawlen(L, -2) + 1);
    lua_pop(L, 1);
}

/* Keeps a value in the place of one that no rollback needs, if it can. */
static struct text keep_instead(lua_State *L, struct ln_row_set *set, int index, struct text old,
                                struct ln_bytes value) {
    if (old.anchor && value.len > SHORT_VALUE) {
        set_anchor(L, index, old.anchor, value.index);
        return (struct text){value.data, (uint32_t)value.len, old.anchor};
    }
    if (!old.anchor && old.data && value.data && value.len <= old.len)
        return (struct text){memcpy((char *)old.data, value.data, value.len), (uint32_t)value.len,
                             0};
    struct text kept = keep(L, set, index, value, SHORT_VALUE);
    if (old.anchor) {
        lua_pushboolean(L, 0);
        set_anchor(L, index, old.anchor, lua_gettop(L));
    }
    return kept;
}

static void put(lua_State *L, struct ln_row_set *set, int index, struct ln_bytes key,
                struct ln_bytes value) {
    if (key.len > UINT32_MAX || value.len > UINT32_MAX)
        luaL_error(L, "a row must be smaller than 4 GiB");
    if (value.len > SHORT_VALUE)
        make_string(L, &value);
    if (key.len > SHORT_KEY || set->has_log)
        make_string(L, &key);
    make_room(L, set, index, SHORT_KEY + SHORT_VALUE + sizeof(struct row));
    bool is_logged = set->has_log && key.index; /* then the key is a string in any case */
    if (is_logged)
        log_write(L, index, key.index);

    uint32_t hash = hash_of(key), *slot = slot_of(set, hash, key);
    if (*slot == 0) {
        struct row row = {.hash = hash, .call = set->call};
        row.key = keep(L, set, index, key, is_logged ? 0 : SHORT_KEY);
        row.value = keep(L, set, index, value, SHORT_VALUE);
        set->rows[set->now.count] = copy_struct(set, &row, sizeof row);
        *slot = ++set->now.count;
        set->now.bytes += key.len + value.len;
        return;
    }
    struct row *row = set->rows[*slot - 1];
    struct text kept;
    if (row->call == set->call) {
        kept = keep_instead(L, set, index, row->value, value);
    } else {
        kept = keep(L, set, index, value, SHORT_VALUE);
        struct undo undo = {set->undo, row, row->value};
        set->undo = copy_struct(set, &undo, sizeof undo);
        row->call = set->call;
    }
    set->now.bytes = set->now.bytes - row->value.len + value.len;
    row->value = kept;
}

void ln_row_set_put(lua_State *L, struct ln_row_set *set, int index, struct ln_bytes key,
                    struct ln_bytes value) {
    int top = lua_gettop(L);
    put(L, set, index, key, value);
    lua_settop(L, top);
}

/* ---- Lua functions. The first argument is a set, or pending rows for their open set. */

/* Leaves the set on top of the stack, after so many arguments. */
static struct ln_row_set *check_set(lua_State *L, int arguments) {
    lua_settop(L, arguments);
    struct ln_row_set *set = ln_row_set_push_open(L, 1);
    if (set)
        return set;
    lua_pushvalue(L, 1);
    return ln_check_tagged(L, &tag, sizeof *set, "pending rows");
}

int ln_pending_put(lua_State *L) {
    luaL_checktype(L, 2, LUA_TSTRING);
    struct ln_row_set *set = check_set(L, 3);
    put(L, set, lua_gettop(L), ln_to_bytes(L, 2), ln_to_bytes(L, 3));
    return 0;
}

static int set_find(lua_State *L) {
    luaL_checktype(L, 2, LUA_TSTRING);
    const struct ln_row_set *set = check_set(L, 2);
    struct ln_bytes value;
    if (!ln_row_set_find(L, set, ln_to_bytes(L, 2), &value))
        lua_pushnil(L);
    else if (!value.data)
        lua_pushboolean(L, 0);
    else
        ln_push_bytes(L, value);
    return 1;
}

static int set_begin(lua_State *L) {
    struct ln_row_set *set = check_set(L, 1);
    set->mark = set->now;
    set->undo = NULL;
    set->call++;
    return 0;
}

static int set_rollback(lua_State *L) {
    struct ln_row_set *set = check_set(L, 1);
    int index = lua_gettop(L);
    bool has_changed = set->undo || set->now.count > set->mark.count;
    for (; set->undo; set->undo = set->undo->earlier)
        set->undo->row->value = set->undo->value;
    while (set->now.count > set->mark.count)
        *slot_of_row(set, set->rows[--set->now.count]) = 0;
    lua_getiuservalue(L, index, ANCHORS);
    while (set->now.anchors > set->mark.anchors) {
        lua_pushnil(L);
        lua_rawseti(L, -2, set->now.anchors--);
    }
    set->now = set->mark;
    set->call++;
    if (set->now.count == 0 && set->capacity > MAX_RESERVED) /* an empty set may stay for long */
        resize(L, set, index, MAX_RESERVED);
    lua_pushboolean(L, has_changed);
    return 1;
}

static int set_size(lua_State *L) {
    const struct ln_row_set *set = check_set(L, 1);
    lua_pushinteger(L, set->now.count);
    lua_pushinteger(L, (lua_Integer)set->now.bytes);
    return 2;
}

/* key_at(set, position): counts from the first row of the earliest set. nil after the last one. */
static int set_key_at(lua_State *L) {
    lua_Integer position = luaL_checkinteger(L, 2), before = 0;
    const struct ln_row_set *set = check_set(L, 2);
    for (const struct ln_row_set *other = set->earlier; other; other = other->earlier)
        before += other->now.count;
    if (position < 1 || position > before + set->now.count)
        return 0;
    while (position <= before && set->earlier) {
        set = set->earlier;
        before -= set->now.count;
        lua_getiuservalue(L, -1, EARLIER);
        lua_remove(L, -2);
    }
    struct text key = set->rows[position - before - 1]->key;
    if (key.anchor)
        replace_with_anchored(L, key.anchor);
    else
        lua_pushlstring(L, key.data, key.len);
    return 1;
}

/* log_writes(set, list): the key of each write is appended to the list from now on. nil: to none.
 */
static int set_log_writes(lua_State *L) {
    struct ln_row_set *set = check_set(L, 2);
    set->has_log = lua_istable(L, 2);
    lua_pushvalue(L, 2);
    lua_setiuservalue(L, -2, LOG);
    return 0;
}

/* unlink(set): lookups no longer continue in the earlier sets. */
static int set_unlink(lua_State *L) {
    check_set(L, 1)->earlier = NULL;
    lua_pushnil(L);
    lua_setiuservalue(L, -2, EARLIER);
    return 0;
}

/* new_set(earlier?). It has room for as many rows as that one has. */
static int set_new(lua_State *L) {
    enum { EARLIER_SET = 1, SET };
    lua_settop(L, EARLIER_SET);
    const struct ln_row_set *earlier = ln_row_set_test(L, EARLIER_SET);
    uint32_t capacity = MIN_ROWS;
    while (earlier && capacity < earlier->now.count && capacity < MAX_RESERVED)
        capacity *= 2;
    struct ln_row_set *set = lua_newuserdatauv(L, sizeof *set, USER_VALUES);
    *set = (struct ln_row_set){.earlier = earlier};
    lua_pushvalue(L, EARLIER_SET);
    lua_setiuservalue(L, SET, EARLIER);
    lua_createtable(L, 1, 0);
    lua_setiuservalue(L, SET, ANCHORS);
    resize(L, set, SET, capacity);
    set->tag = &tag;
    return 1;
}

void ln_row_set_add_functions(lua_State *L) {
    static const luaL_Reg functions[] = {
        {"new_set", set_new},   {"put", ln_pending_put},    {"find", set_find},
        {"begin", set_begin},   {"rollback", set_rollback}, {"size", set_size},
        {"unlink", set_unlink}, {"key_at", set_key_at},     {"log_writes", set_log_writes},
        {NULL, NULL},
    };
    luaL_setfuncs(L, functions, 0);
}
