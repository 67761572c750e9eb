/* Returns the memory of a burst to the system while the binary's loop is idle.
 *
 * Allocation drives Lua's collector, so a process that falls idle would keep its garbage. Only a
 * collection shows whether data is still in use, so a large process repeats it at growing
 * intervals, for as long as something else wakes the loop. */
#ifndef LUNODE_BINDINGS_RECLAIM_H
#define LUNODE_BINDINGS_RECLAIM_H

#include <lua.h>
#include <stdbool.h>

/* For the main thread. While may_collect is false, only memory that is already free is returned. */
void ln_reclaim_start(lua_State *L, bool (*may_collect)(lua_State *L));

#endif
