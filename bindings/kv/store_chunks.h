/* Between the store's bindings: what store:chunks makes. */
#ifndef LUNODE_STORE_CHUNKS_H
#define LUNODE_STORE_CHUNKS_H

#include "store.h"

#include <lua.h>

/* Makes the metatable. */
void ln_store_chunks_type(lua_State *L);

/* store:chunks(). `store` points into the box at index 1, and to NULL once that is closed. */
int ln_store_chunks_new(lua_State *L, struct ln_store *const *store);

#endif
