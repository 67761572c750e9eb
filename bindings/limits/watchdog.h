/* What other bindings need of lunode.watchdog. */
#ifndef LUNODE_BINDINGS_WATCHDOG_H
#define LUNODE_BINDINGS_WATCHDOG_H

#include <lua.h>

/* As lua_resume, but the watchdog, the stall log and probes know of the coroutine. */
int ln_watchdog_resume(lua_State *L, lua_State *thread, int arguments, int *results);

#endif
