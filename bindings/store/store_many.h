/* store:take_all and store:put_all: rows that differ only in how their keys end, in one call. */
#ifndef LUNODE_BINDINGS_STORE_MANY_H
#define LUNODE_BINDINGS_STORE_MANY_H

#include "store.h"

#include <lua.h>

int ln_store_take_all(lua_State *L, struct ln_store *store);
int ln_store_put_all(lua_State *L, struct ln_store *store);

#endif
