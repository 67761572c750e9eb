/* Between the store's bindings: what store:track makes. */
#ifndef LUNODE_BINDINGS_STORE_TRACK_H
#define LUNODE_BINDINGS_STORE_TRACK_H

#include "store.h"

#include <lua.h>

/* Makes the metatable. */
void ln_store_track_type(lua_State *L);

/* store:track(from, to, limit) */
int ln_store_track_new(lua_State *L, struct ln_store *store);

#endif
