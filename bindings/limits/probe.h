/* lunode.probe's part in the hooks of Lua threads. A thread has one hook, so every module that sets
 * or removes one includes the probe's events through these functions. */
#ifndef LUNODE_BINDINGS_PROBE_H
#define LUNODE_BINDINGS_PROBE_H

#include <lua.h>

/* The hook events that coverage and the profiler need now; 0 if both are off. */
extern int ln_probe_mask;

/* Handles one of these events, or a count event. It neither raises nor allocates Lua memory, so it
 * does not change the outcome of a call under limits. */
void ln_probe_event(lua_State *L, lua_Debug *ar);

/* Removes the hook of a thread, except for the probe's events. */
void ln_probe_reset_hook(lua_State *L);

/* Adds the probe's events to a thread that has lunode.budget's hook. Defined in budget.c. */
void ln_budget_add_probe(lua_State *L);

#endif
