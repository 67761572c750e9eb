/* What other modules use of lunode.loop (loop.c). */
#ifndef LUNODE_BINDINGS_LOOP_MODULE_H
#define LUNODE_BINDINGS_LOOP_MODULE_H

#include <lua.h>

/* The number of a signal such as "TERM", or -1. */
int ln_signal_number(const char *name);

/* supervisor.hide_signal of lunode.meta.lua. */
int ln_hide_signal(lua_State *L);

/* lunode.probe's timer_origin. */
int ln_timer_origin(lua_State *L);

/* `timer:again` and `timer:close`, for a value that is known to be a timer. */
void ln_timer_box_again(lua_State *L, int index, int seconds);
void ln_timer_box_close(lua_State *L, int index);

#endif
