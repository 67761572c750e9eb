/* decoder = "msgpack": each top-level value is a message.
 *
 * It is read twice. The scanner finds where the value ends and checks it against all limits; then
 * Lua values are made of bytes that are known to be complete. So no memory is taken for what a peer
 * only announces, and no half-made value has to be kept between two reads. */
#include "decoder.h"

#include "msgpack_value.h"

#include <errno.h>
#include <stdlib.h>
#include <string.h>

struct msgpack_decoder {
    struct ln_decoder base;
    struct ln_msgpack_scanner scanner;
    const struct ln_msgpack_types *types;
    bool has_begun; /* the scanner is inside of a message */
};

static struct ln_decoder *msgpack_make(lua_State *L, int callbacks,
                                       const struct ln_decoder_options *o) {
    (void)callbacks, (void)o;
    const struct ln_msgpack_types *types = ln_msgpack_push_types(L);
    lua_pop(L, 1);
    struct msgpack_decoder *d = calloc(1, sizeof *d);
    if (!d)
        return NULL;
    ln_msgpack_scanner_init(&d->scanner);
    d->types = types;
    return &d->base;
}

static void msgpack_free(lua_State *L, struct ln_decoder *d) {
    (void)L;
    free(d);
}

/* Takes a message, and pushes the value that follows its first `skipped` bytes. */
static int take_message(lua_State *L, struct ln_decoder *base, const char *data, size_t len,
                        size_t *taken, size_t skipped) {
    struct msgpack_decoder *d = (struct msgpack_decoder *)base;
    size_t size = 0;
    if (base->settings->max_message)
        d->scanner.limits.max_bytes = base->settings->max_message;
    d->scanner.limits.max_values = base->settings->max_values;
    int rc = ln_msgpack_scan(&d->scanner, data, len, &size);
    d->has_begun = rc == 0 && len > 0;
    if (rc < 0)
        base->error = d->scanner.error;
    if (rc <= 0)
        return rc;
    if (ln_msgpack_exceeds_tables(data, size, base->settings->max_tables)) {
        base->error = "too many arrays and maps in one message";
        return -EPROTO;
    }
    *taken += size;
    size_t max = d->scanner.limits.max_bytes;
    uint64_t max_collisions = 4 * (uint64_t)(max > 16 << 20 ? max : 16 << 20); /* 3 ns each */
    if (!ln_msgpack_push(L, data + skipped, size - skipped, false, max_collisions, &base->error))
        return -EPROTO;
    return 1;
}

static int msgpack_next(lua_State *L, struct ln_decoder *base, const char *data, size_t len,
                        size_t *taken) {
    return take_message(L, base, data, len, taken, 0);
}

static bool msgpack_reply(lua_State *L, struct ln_decoder *base, struct ln_buffer *out) {
    struct msgpack_decoder *d = (struct msgpack_decoder *)base;
    if (lua_isnil(L, -1))
        return false;
    ln_msgpack_encode(L, d->types, out, -1);
    return true;
}

const struct ln_decoder_ops ln_decoder_msgpack = {msgpack_make, msgpack_free, msgpack_next,
                                                  msgpack_reply};

/* ---- "lunode.calls", which is internal: the same, except that consecutive small MessagePack-RPC
 * requests are one message: a list of lunode.rpc.request, and its length. Methods whose names start
 * with "$" belong to the connection, and are ordinary messages. */

enum { MAX_BYTES = 4096, MAX_COLLISIONS = MAX_BYTES * MAX_BYTES };

/* Pushes an integer or a string, and returns its type; 0 if it is incomplete or neither. */
static int push_scalar(lua_State *L, const char **at, const char *end) {
    struct ln_msgpack_token t;
    size_t used = 0;
    if (ln_msgpack_read_token(*at, (size_t)(end - *at), &t, &used) != 1)
        return 0;
    *at += used;
    if (t.type == LN_MSGPACK_INTEGER)
        lua_pushinteger(L, t.integer);
    else if (t.type == LN_MSGPACK_STR && t.count <= (size_t)(end - *at))
        lua_pushlstring(L, *at, t.count);
    else
        return 0;
    *at += t.type == LN_MSGPACK_STR ? t.count : 0;
    return (int)t.type;
}

/* Pushes the short array at `args` as a list with `n`, in which a null is nil. */
static const char *push_any_arguments(lua_State *L, const struct msgpack_decoder *d,
                                      const char *request, const char *args, const char *end) {
    struct ln_msgpack_scanner scanner;
    const char *error = NULL;
    size_t size = 0;
    ln_msgpack_scanner_init(&scanner);
    if (ln_msgpack_scan(&scanner, request, (size_t)(end - request), &size) != 1 ||
        !ln_msgpack_push(L, args, (size_t)(request + size - args), false, MAX_COLLISIONS, &error))
        return NULL;
    int count = *args & 0x0f;
    for (int i = 1; i <= count; i++) {
        if (lua_rawgeti(L, -1, i) == LUA_TUSERDATA && lua_touserdata(L, -1) == d->types->null) {
            lua_pushnil(L);
            lua_rawseti(L, -3, i);
        }
        lua_pop(L, 1);
    }
    lua_pushinteger(L, count);
    lua_setfield(L, -2, "n");
    return request + size;
}

/* Stack slots that the calls of one message share, because looking up a string costs more. */
enum { KEY_MSGID = 1, KEY_NAME, KEY_ARGS, LAST_NAME, SHARED_SLOTS = LAST_NAME };

struct batch {
    int base;         /* the slots follow it */
    const char *name; /* LAST_NAME as it is encoded */
    size_t name_size;
};

static bool is_request(const char *at, const char *end) {
    return end - at >= 2 && at[0] == '\x94' && at[1] == 0;
}

static bool push_name(lua_State *L, struct batch *b, const char **at, const char *end) {
    const char *name = *at;
    if (b->name && b->name_size <= (size_t)(end - name) &&
        memcmp(name, b->name, b->name_size) == 0) {
        lua_pushvalue(L, b->base + LAST_NAME);
        *at += b->name_size;
        return true;
    }
    if (push_scalar(L, at, end) != LN_MSGPACK_STR || *lua_tostring(L, -1) == '$')
        return false;
    lua_copy(L, -1, b->base + LAST_NAME);
    b->name = name;
    b->name_size = (size_t)(*at - name);
    return true;
}

/* Returns where the request ends; NULL, with garbage on the stack, leaves it to the scanner. */
static const char *push_call(lua_State *L, const struct msgpack_decoder *d, struct batch *b,
                             const char *request, const char *end) {
    if (!is_request(request, end))
        return NULL;
    const char *at = request + 2;
    lua_createtable(L, 0, LN_CALL_FIELDS);
    int call = lua_gettop(L);
    lua_pushvalue(L, b->base + KEY_MSGID);
    if (push_scalar(L, &at, end) != LN_MSGPACK_INTEGER || (uint64_t)lua_tointeger(L, -1) >> 32)
        return NULL;
    lua_pushvalue(L, b->base + KEY_NAME);
    if (!push_name(L, b, &at, end) || at == end || (*at & 0xf0) != 0x90)
        return NULL;
    lua_rawset(L, call);
    lua_rawset(L, call);
    lua_pushvalue(L, b->base + KEY_ARGS);
    const char *args = at++;
    int count = *args & 0x0f, done = 0;
    lua_createtable(L, count, 0);
    while (done < count && push_scalar(L, &at, end))
        lua_rawseti(L, -2, ++done);
    if (done < count) {
        lua_settop(L, call + 1);
        at = push_any_arguments(L, d, request, args, end);
    }
    if (at)
        lua_rawset(L, call);
    return at;
}

static int calls_next(lua_State *L, struct ln_decoder *base, const char *data, size_t len,
                      size_t *taken) {
    const struct msgpack_decoder *d = (struct msgpack_decoder *)base;
    const struct ln_decoder_settings *s = base->settings;
    const char *at = data, *next = NULL, *end = data + (len < MAX_BYTES ? len : MAX_BYTES);
    if (d->has_begun || s->max_message < MAX_BYTES || s->max_values < MAX_BYTES ||
        s->max_tables < MAX_BYTES || !is_request(at, end))
        return msgpack_next(L, base, data, len, taken);
    struct batch b = {.base = lua_gettop(L)};
    luaL_checkstack(L, SHARED_SLOTS + LN_MAX_CALLS + LUA_MINSTACK, NULL);
    lua_pushliteral(L, "msgid");
    lua_pushliteral(L, "name");
    lua_pushliteral(L, "args");
    lua_pushnil(L);
    int count = 0;
    for (; count < LN_MAX_CALLS && (next = push_call(L, d, &b, at, end)); at = next)
        count++;
    if (count == 0) {
        lua_settop(L, b.base);
        return msgpack_next(L, base, data, len, taken);
    }
    lua_settop(L, b.base + SHARED_SLOTS + count);
    *taken += (size_t)(at - data);
    ln_decoder_gather(L, count, 0);
    lua_replace(L, b.base + 1);
    lua_settop(L, b.base + 1);
    lua_pushinteger(L, count);
    return 2;
}

const struct ln_decoder_ops ln_decoder_calls = {msgpack_make, msgpack_free, calls_next,
                                                msgpack_reply};

/* ---- "lunode.results", which is internal: as "lunode.calls", except that a successful response is
 * its result, nil and its msgid. That saves a table for each call. */

static int results_next(lua_State *L, struct ln_decoder *base, const char *data, size_t len,
                        size_t *taken) {
    struct ln_msgpack_token id;
    size_t used = 0;
    if (len < 2 || data[0] != '\x94' || data[1] != 1 ||
        ln_msgpack_read_token(data + 2, len - 2, &id, &used) != 1 ||
        id.type != LN_MSGPACK_INTEGER || 2 + used == len || data[2 + used] != '\xc0')
        return calls_next(L, base, data, len, taken);
    int rc = take_message(L, base, data, len, taken, 2 + used + 1);
    if (rc != 1)
        return rc;
    lua_pushnil(L);
    lua_pushinteger(L, id.integer);
    return 3;
}

const struct ln_decoder_ops ln_decoder_results = {msgpack_make, msgpack_free, results_next,
                                                  msgpack_reply};
