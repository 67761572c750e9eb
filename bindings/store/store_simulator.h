/* Connects a simulated store (store_sim.h) to its host, an object of
 * scripts/lunode/sim/os/store_host.lua. */
#ifndef LUNODE_BINDINGS_STORE_SIMULATOR_H
#define LUNODE_BINDINGS_STORE_SIMULATOR_H

#include "common.h"
#include "store_sim.h"

/* Pushes the userdata that owns the result and references the host at that index. */
struct ln_store_sim *ln_simulator_new(lua_State *L, int host);

/* Has the host lock the directory, and sets options->engine to a string that stays on the stack.
 * False: nil, the error and its code are on top of the stack. */
bool ln_simulator_attach(lua_State *L, struct ln_store_sim *sim, int handle, const char *dir,
                         struct ln_store_options *options);

/* Has the host keep the value at `anchor` and the node's loop alive until the function that this
 * pushes is called. That function calls the one at `fn`, if there is one, as the node's code. */
void ln_simulator_await(lua_State *L, struct ln_store_sim *sim, int fn, int anchor);

/* Pushes the process of the store's node. */
struct ln_process *ln_simulator_process(lua_State *L, struct ln_store_sim *sim);

/* Ends that process with code 1. Raises, as a simulated os.exit does. */
void ln_simulator_exit(lua_State *L, struct ln_store_sim *sim, const char *cause);

/* The period that the host has drawn for ln_store_allow_loan. */
uint64_t ln_simulator_loan_period(struct ln_store_sim *sim);

/* Frees the store without calling Lua: for a finalizer. */
void ln_simulator_free(struct ln_store_sim *sim);

/* In store.c: open(dir, options), or if simulated, open(dir, options, host). */
int ln_store_open_handle(lua_State *L, bool simulated);

/* In store.c: the simulator of the first argument; NULL if that is not a simulated store. */
struct ln_store_sim *ln_store_test_sim(lua_State *L, bool *open);

#endif
