/* Between the store's bindings: what store:packed makes. */
#ifndef LUNODE_STORE_PACKED_H
#define LUNODE_STORE_PACKED_H

#include "store_members.h"

#include <lua.h>

/* Makes the metatable. */
void ln_store_packed_type(lua_State *L);

/* store:packed(kind, type). Both point into the box at index 1, the store's to NULL once that is
 * closed. */
int ln_store_packed_new(lua_State *L, struct ln_store *const *store,
                        struct ln_members_prefix *asked);

#endif
