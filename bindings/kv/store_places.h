/* store:places: which members of a large set lie in a shape of lunode.geo. */
#ifndef LUNODE_BINDINGS_STORE_PLACES_H
#define LUNODE_BINDINGS_STORE_PLACES_H

#include "store.h"

#include <lua.h>

int ln_store_places(lua_State *L, struct ln_store *store);

#endif
