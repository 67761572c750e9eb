/* lunode.sim.store_core: opens the C store in a simulated world, and runs its events. Internal:
 * scripts/lunode/sim/os/store_host.lua has its types, and is the host that it calls. */
#include "store_simulator.h"

#include "lua_loop.h"
#include "store_methods.h"

#include <errno.h>
#include <string.h>

#define VERSION_TYPE "lunode.store_version"

enum { HOST = 1, THREAD, SIMULATOR_VALUES = THREAD };

struct simulator {
    struct ln_store_sim sim;
    /* Runs the host's methods. It has no hooks, so a node's time limit cannot raise or yield in the
     * middle of the store's code. NULL: the host is garbage. */
    lua_State *thread;
};

struct version_box {
    struct ln_engine_snapshot *version;
};

/* Its address is the key of a weak table of all hosts, by the address of their simulator. */
static const char hosts_key = 0;

/* ---- calls of the host */

struct call {
    struct ln_store_sim *sim;
    const char *method;
    struct ln_engine_snapshot *version; /* to save, owned until Lua has it; loaded, borrowed */
    bool sync;
    const char *key; /* to read */
    size_t klen;
    int status;
    int64_t result;
};

static void push_method(lua_State *L, const struct ln_store_sim *sim, const char *name) {
    lua_rawgetp(L, LUA_REGISTRYINDEX, &hosts_key);
    lua_rawgetp(L, -1, sim);
    lua_remove(L, -2);
    lua_getfield(L, -1, name);
    lua_insert(L, -2);
}

static void call_host(lua_CFunction fn, struct call *call) {
    lua_State *thread = LN_OWNER(struct simulator, sim, call->sim)->thread;
    call->status = -EIO; /* stays if the host raises, which is reported like any callback's error */
    if (thread)
        (void)ln_protect(thread, fn, call, 0);
}

static int status_of(lua_State *L, int index) {
    const char *code = lua_tostring(L, index);
    if (code && strcmp(code, "ECORRUPT") == 0)
        return LN_ECORRUPT;
    return !code ? LN_OK : strcmp(code, "ENOSPC") == 0 ? -ENOSPC : -EIO;
}

static int call_plain(lua_State *L) {
    struct call *call = lua_touserdata(L, 1);
    push_method(L, call->sim, call->method);
    lua_call(L, 1, 1);
    call->result = lua_isinteger(L, -1) ? lua_tointeger(L, -1) : lua_toboolean(L, -1);
    return 0;
}

static int64_t ask(struct ln_store_sim *sim, const char *method) {
    struct call call = {.sim = sim, .method = method};
    call_host(call_plain, &call);
    return call.result;
}

static int64_t now(struct ln_store_sim *sim) {
    return ask(sim, "nanoseconds");
}

static bool has_space(struct ln_store_sim *sim) {
    return ask(sim, "has_space") != 0;
}

static bool is_observed(struct ln_store_sim *sim) {
    return ask(sim, "is_observed") != 0;
}

static void request(struct ln_store_sim *sim, enum ln_sim_request what) {
    static const char *const methods[] = {
        [LN_SIM_JOBS] = "on_jobs",      [LN_SIM_RETRY] = "on_retry",   [LN_SIM_WAKE] = "on_wake",
        [LN_SIM_WAIT] = "on_wait",      [LN_SIM_CLOSED] = "on_closed", [LN_SIM_SPEND] = "on_spend",
        [LN_SIM_RESERVE] = "on_reserve"};
    (void)ask(sim, methods[what]);
}

static int call_load(lua_State *L) {
    struct call *call = lua_touserdata(L, 1);
    push_method(L, call->sim, "load");
    lua_call(L, 1, 2);
    const struct version_box *box = luaL_testudata(L, -2, VERSION_TYPE);
    call->version = box ? box->version : NULL;
    call->status = status_of(L, -1);
    return 0;
}

static int load(struct ln_engine_disk *disk, const struct ln_engine_snapshot **version) {
    struct call call = {.sim = LN_OWNER(struct ln_store_sim, disk, disk)};
    call_host(call_load, &call);
    *version = call.version;
    return call.status;
}

static int call_save(lua_State *L) {
    struct call *call = lua_touserdata(L, 1);
    push_method(L, call->sim, "save");
    lua_pushboolean(L, call->sync);
    if (call->version) {
        struct version_box *box = lua_newuserdatauv(L, sizeof *box, 0);
        box->version = call->version;
        call->version = NULL;
        luaL_setmetatable(L, VERSION_TYPE);
    } else {
        lua_pushnil(L);
    }
    lua_call(L, 3, 1);
    call->status = status_of(L, -1);
    return 0;
}

static int save(struct ln_engine_disk *disk, struct ln_engine_snapshot *version, bool sync) {
    struct call call = {
        .sim = LN_OWNER(struct ln_store_sim, disk, disk), .version = version, .sync = sync};
    call_host(call_save, &call);
    if (call.version)
        ln_engine_memory_release(call.version);
    return call.status;
}

static int call_read(lua_State *L) {
    struct call *call = lua_touserdata(L, 1);
    push_method(L, call->sim, "read");
    lua_pushlstring(L, call->key, call->klen);
    lua_call(L, 2, 1);
    call->status = status_of(L, -1);
    return 0;
}

static int read_row(struct ln_engine_disk *disk, const char *key, size_t klen) {
    struct call call = {.sim = LN_OWNER(struct ln_store_sim, disk, disk), .key = key, .klen = klen};
    call_host(call_read, &call);
    return call.status;
}

static int version_close(lua_State *L) {
    struct version_box *box = luaL_checkudata(L, 1, VERSION_TYPE);
    if (box->version)
        ln_engine_memory_release(box->version);
    box->version = NULL;
    return 0;
}

/* ---- for store.c */

struct ln_store_sim *ln_simulator_new(lua_State *L, int host) {
    struct simulator *s = lua_newuserdatauv(L, sizeof *s, SIMULATOR_VALUES);
    *s = (struct simulator){.sim = {.disk = {.load = load, .save = save, .read = read_row},
                                    .now = now,
                                    .has_space = has_space,
                                    .is_observed = is_observed,
                                    .request = request}};
    s->thread = lua_newthread(L);
    lua_sethook(s->thread, NULL, 0, 0);
    lua_setiuservalue(L, -2, THREAD);
    lua_pushvalue(L, host);
    lua_setiuservalue(L, -2, HOST);
    lua_rawgetp(L, LUA_REGISTRYINDEX, &hosts_key);
    lua_pushvalue(L, host);
    lua_rawsetp(L, -2, &s->sim);
    lua_pop(L, 1);
    return &s->sim;
}

bool ln_simulator_attach(lua_State *L, struct ln_store_sim *sim, int handle, const char *dir,
                         struct ln_store_options *options) {
    if (options->engine && !ln_engine_find(options->engine))
        return true; /* the store refuses it before it touches the directory */
    push_method(L, sim, "attach");
    lua_pushvalue(L, handle);
    lua_pushstring(L, dir);
    lua_pushstring(L, options->engine);
    lua_pushboolean(L, options->create);
    lua_call(L, 5, 3);
    options->engine = lua_tostring(L, -3);
    return options->engine != NULL;
}

void ln_simulator_await(lua_State *L, struct ln_store_sim *sim, int fn, int anchor) {
    push_method(L, sim, "await");
    lua_pushvalue(L, fn);
    lua_pushvalue(L, anchor);
    lua_call(L, 3, 1);
}

struct ln_process *ln_simulator_process(lua_State *L, struct ln_store_sim *sim) {
    push_method(L, sim, "process");
    lua_call(L, 1, 1);
    return lua_touserdata(L, -1);
}

void ln_simulator_exit(lua_State *L, struct ln_store_sim *sim, const char *cause) {
    push_method(L, sim, "exit");
    lua_pushstring(L, cause);
    lua_call(L, 2, 0);
}

uint64_t ln_simulator_loan_period(struct ln_store_sim *sim) {
    return (uint64_t)ask(sim, "loan_period");
}

void ln_simulator_free(struct ln_store_sim *sim) {
    LN_OWNER(struct simulator, sim, sim)->thread = NULL;
    ln_store_sim_free(sim);
}

/* ---- the module */

static struct ln_store_sim *check_sim(lua_State *L, bool must_be_open) {
    bool open;
    struct ln_store_sim *sim = ln_store_test_sim(L, &open);
    luaL_argexpected(L, sim != NULL, 1, "simulated store");
    if (must_be_open && !open)
        luaL_error(L, "store is closed");
    return sim;
}

static int core_open(lua_State *L) {
    luaL_checktype(L, 3, LUA_TTABLE);
    return ln_store_open_handle(L, true);
}

static int core_is_simulated(lua_State *L) {
    bool open;
    lua_pushboolean(L, ln_store_test_sim(L, &open) != NULL);
    return 1;
}

static int core_jobs(lua_State *L) {
    ln_store_sim_jobs(check_sim(L, false));
    return 0;
}

static int core_retry(lua_State *L) {
    ln_store_sim_retry(check_sim(L, true));
    return 0;
}

static int core_work(lua_State *L) {
    lua_pushboolean(L, ln_store_sim_work(check_sim(L, true)));
    return 1;
}

static int core_collect(lua_State *L) {
    ln_store_sim_collect(check_sim(L, true));
    return 0;
}

static int core_corrupt(lua_State *L) {
    size_t klen, vlen;
    const char *key = luaL_checklstring(L, 2, &klen), *value = luaL_optlstring(L, 3, NULL, &vlen);
    int rc = ln_store_sim_corrupt(check_sim(L, true), key, klen, value, vlen);
    return rc == LN_OK ? 0 : luaL_error(L, "cannot write: %s", ln_status_text(rc));
}

static const struct ln_engine_snapshot *opt_version(lua_State *L, int index) {
    if (lua_isnoneornil(L, index))
        return NULL;
    const struct version_box *box = luaL_checkudata(L, index, VERSION_TYPE);
    return box->version;
}

static void set_row(void *arg, const char *key, size_t klen, const char *value, size_t vlen) {
    lua_State *L = arg;
    lua_pushlstring(L, key, klen);
    lua_pushlstring(L, value, vlen);
    lua_rawset(L, -3);
}

static int core_difference(lua_State *L) {
    const struct ln_engine_snapshot *version = opt_version(L, 1), *other = opt_version(L, 2);
    lua_newtable(L);
    ln_engine_memory_difference(version, other, set_row, L);
    return 1;
}

int ln_store_simulator_module(lua_State *L) {
    static const luaL_Reg none[] = {{NULL, NULL}};
    static const luaL_Reg functions[] = {
        {"open", core_open},         {"is_simulated", core_is_simulated},
        {"jobs", core_jobs},         {"retry", core_retry},
        {"work", core_work},         {"collect", core_collect},
        {"corrupt", core_corrupt},   {"difference", core_difference},
        {"finish", ln_store_finish}, {NULL, NULL},
    };
    ln_new_type(L, VERSION_TYPE, none, version_close);
    ln_new_weak_table(L, &hosts_key);
    luaL_newlib(L, functions);
    lua_pushnumber(L, (lua_Number)LN_STORE_RETRY / (lua_Number)LN_SECOND);
    lua_setfield(L, -2, "RETRY");
    return 1;
}
