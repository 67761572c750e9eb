/* redis.*: what scripts call. */
#include "state.h"

#include "resp.h"

#include <stdio.h>
#include <string.h>

enum {
    WORDS = 16,        /* arguments that need no memory of their own */
    DIGITS = 32,       /* of a number */
    CALL_STEPS = 80,   /* that a command counts as */
    BYTES_A_STEP = 16, /* of its reply */
};

struct arguments {
    struct ln_script_word *words;
    char (*digits)[DIGITS];
};

/* ---- errors */

static int raise(lua_State *L, const char *text) {
    ln_script_push_error(L, text, strlen(text));
    return lua_error(L);
}

static int fail(lua_State *L, const char *text, bool raises) {
    ln_script_push_error(L, text, strlen(text));
    return raises ? lua_error(L) : 1;
}

/* ---- redis.call and redis.pcall */

/* As Redis writes them: 17 digits, where tostring has 14. */
static struct ln_script_word format(double number, char digits[DIGITS]) {
    struct ln_script_word word = {digits, 0};
    if (number > -1e15 && number < 1e15 && number == (double)(int64_t)number &&
        (number != 0 || 1 / number > 0))
        word.len = ln_resp_format_integer((int64_t)number, digits);
    else
        word.len = (size_t)snprintf(digits, DIGITS, "%.17g", number);
    return word;
}

/* False: some are neither strings nor numbers. */
static bool read_arguments(lua_State *L, int count, const struct arguments *to) {
    for (int i = 0; i < count; i++) {
        int type = lua_type(L, i + 1);
        if (type == LUA_TNUMBER)
            to->words[i] = format(lua_tonumber(L, i + 1), to->digits[i]);
        else if (type == LUA_TSTRING)
            to->words[i].data = lua_tolstring(L, i + 1, &to->words[i].len);
        else
            return false;
    }
    return true;
}

static void push_value(lua_State *L, const struct ln_script_value *value) {
    switch (value->kind) {
    case LN_SCRIPT_NULL:
        lua_pushboolean(L, 0);
        break;
    case LN_SCRIPT_INTEGER:
        lua_pushnumber(L, (lua_Number)value->integer);
        break;
    case LN_SCRIPT_STRING:
        lua_pushlstring(L, value->data, value->len);
        break;
    case LN_SCRIPT_REPLY:
        ln_script_push_reply(L, value->data, value->len);
        break;
    case LN_SCRIPT_STOP:
        ln_script_exhaust(L, LN_SCRIPT_CROWDED);
        lua_pushliteral(L, "the script has to begin again");
        lua_error(L);
    }
}

static int call(lua_State *L, int protocol, bool raises) {
    struct ln_script *s = ln_script_of(L);
    struct ln_script_word words[WORDS];
    char digits[WORDS][DIGITS];
    struct arguments arguments = {words, digits};
    struct ln_script_value value = {.kind = LN_SCRIPT_NULL};
    int count = lua_gettop(L);
    if (!s->run)
        return raise(L, "redis.call/pcall can only be called inside a script invocation");
    if (count == 0)
        return fail(L, "Please specify at least one argument for this redis lib call", raises);
    if (count > WORDS) {
        arguments.words = lua_newuserdata(L, (size_t)count * sizeof *words);
        arguments.digits = lua_newuserdata(L, (size_t)count * sizeof *digits);
    }
    if (!read_arguments(L, count, &arguments))
        return fail(L, "Lua redis lib command arguments must be strings or integers", raises);
    ln_script_spend(L, CALL_STEPS);
    s->host->call(s->run->context, arguments.words, (size_t)count, protocol, &value);
    value.steps += (int64_t)value.len / BYTES_A_STEP;
    if (value.steps > 0)
        ln_script_spend(L, (size_t)value.steps);
    push_value(L, &value);
    return raises && value.kind == LN_SCRIPT_REPLY && value.data[0] == '-' ? lua_error(L) : 1;
}

static int redis_call(lua_State *L) {
    return call(L, ln_script_of(L)->protocol, true);
}

static int redis_pcall(lua_State *L) {
    return call(L, ln_script_of(L)->protocol, false);
}

static int redis_acl_check_cmd(lua_State *L) {
    bool is_permitted = true;
    if (ln_script_of(L)->is_7_4) {
        (void)call(L, LN_SCRIPT_CHECK, true);
        is_permitted = lua_tointeger(L, -1) != 0;
    }
    lua_pushboolean(L, is_permitted);
    return 1;
}

/* ---- replies */

static int redis_error_reply(lua_State *L) {
    if (lua_gettop(L) != 1 || lua_type(L, 1) != LUA_TSTRING)
        return fail(L, "wrong number or type of arguments", false);
    size_t len;
    const char *text = lua_tolstring(L, 1, &len);
    if (text[0] != '-') {
        lua_pushliteral(L, "-");
        lua_insert(L, 1);
        lua_concat(L, 2);
        text = lua_tolstring(L, 1, &len);
    }
    ln_script_push_error(L, text, len);
    return 1;
}

static int redis_status_reply(lua_State *L) {
    if (lua_gettop(L) != 1 || lua_type(L, 1) != LUA_TSTRING)
        return fail(L, "wrong number or type of arguments", false);
    lua_newtable(L);
    lua_pushvalue(L, 1);
    lua_setfield(L, -2, "ok");
    return 1;
}

static int redis_setresp(lua_State *L) {
    if (lua_gettop(L) != 1)
        return raise(L, "redis.setresp() requires one argument.");
    int protocol = (int)lua_tonumber(L, 1);
    if (protocol != 2 && protocol != 3)
        return raise(L, "RESP version must be 2 or 3.");
    ln_script_of(L)->protocol = protocol;
    return 0;
}

/* ---- the rest */

static int redis_sha1hex(lua_State *L) {
    char digits[40];
    size_t len = 0;
    if (lua_gettop(L) != 1)
        return raise(L, "wrong number of arguments");
    const char *text = lua_tolstring(L, 1, &len);
    ln_script_spend(L, len);
    ln_script_sha1(text, len, digits);
    lua_pushlstring(L, digits, sizeof digits);
    return 1;
}

static int redis_log(lua_State *L) {
    const struct ln_script *s = ln_script_of(L);
    int count = lua_gettop(L);
    size_t len;
    if (count < 2)
        return raise(L, "redis.log() requires two arguments or more.");
    if (!lua_isnumber(L, 1))
        return raise(L, "First argument must be a number (log level).");
    int level = (int)lua_tonumber(L, 1);
    if (level < 0 || level > 3)
        return raise(L, "Invalid debug level.");
    lua_pushliteral(L, "");
    for (int i = 2; i <= count; i++) {
        if (!lua_isstring(L, i))
            continue;
        lua_pushstring(L, i > 2 ? " " : "");
        lua_pushvalue(L, i);
        lua_concat(L, 3);
    }
    const char *text = lua_tolstring(L, -1, &len);
    ln_script_spend(L, CALL_STEPS + len);
    if (s->run && !(s->registers && s->run->function[0])) /* a library runs with each call */
        s->host->log(s->run->context, level, text, len);
    return 0;
}

/* How scripts reach others is not for them to choose: all have the same data. */
static int redis_set_repl(lua_State *L) {
    if (lua_gettop(L) != 1)
        return raise(L, "redis.set_repl() requires two arguments.");
    int flags = (int)lua_tonumber(L, 1);
    if (flags < 0 || flags > 3)
        return raise(
            L, "Invalid replication flags. Use REPL_AOF, REPL_REPLICA, REPL_ALL or REPL_NONE.");
    return 0;
}

static int push_true(lua_State *L) {
    lua_pushboolean(L, 1);
    return 1;
}

static int push_false(lua_State *L) {
    lua_pushboolean(L, 0);
    return 1;
}

static int nothing(lua_State *L) {
    (void)L;
    return 0;
}

void ln_script_open_redis(lua_State *L, bool library) {
    static const luaL_Reg functions[] = {{"log", redis_log}, /* the only one for a library */
                                         {"call", redis_call},
                                         {"pcall", redis_pcall},
                                         {"error_reply", redis_error_reply},
                                         {"status_reply", redis_status_reply},
                                         {"setresp", redis_setresp},
                                         {"sha1hex", redis_sha1hex},
                                         {"set_repl", redis_set_repl},
                                         {"replicate_commands", push_true},
                                         {"acl_check_cmd", redis_acl_check_cmd},
                                         {"breakpoint", push_false}, /* there is no debugger */
                                         {"debug", nothing},
                                         {NULL, NULL}};
    bool is_7_4 = ln_script_of(L)->is_7_4;
    const struct {
        const char *name;
        int value;
    } numbers[] = {{"REDIS_VERSION_NUM", is_7_4 ? 0x070400 : 0x07000b},
                   {"LOG_DEBUG", 0},
                   {"LOG_VERBOSE", 1},
                   {"LOG_NOTICE", 2},
                   {"LOG_WARNING", 3}, /* the last one for a library */
                   {"REPL_NONE", 0},
                   {"REPL_AOF", 1},
                   {"REPL_SLAVE", 2},
                   {"REPL_REPLICA", 2},
                   {"REPL_ALL", 3}};
    lua_newtable(L);
    for (const luaL_Reg *f = functions; f->name && !(library && f > functions); f++) {
        lua_pushcfunction(L, f->func);
        lua_setfield(L, -2, f->name);
    }
    for (size_t i = 0; i < (library ? 5 : sizeof numbers / sizeof *numbers); i++) {
        lua_pushinteger(L, numbers[i].value);
        lua_setfield(L, -2, numbers[i].name);
    }
    lua_pushstring(L, is_7_4 ? "7.4.0" : "7.0.11");
    lua_setfield(L, -2, "REDIS_VERSION");
}
