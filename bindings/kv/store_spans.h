/* store:read_span and store:write_span: a long byte string that is stored in rows of a fixed size.
 *
 *   row = prefix index:u32be → the bytes from index × size on
 *
 * Bytes that no row has, because it is missing or short, are zeros. */
#ifndef LUNODE_BINDINGS_STORE_SPANS_H
#define LUNODE_BINDINGS_STORE_SPANS_H

#include "store.h"

#include <lua.h>

int ln_store_read_span(lua_State *L, struct ln_store *store);
int ln_store_write_span(lua_State *L, struct ln_store *store);

/* store:get_part and store:put_part: a part of one row. `value` belongs to the handle, which frees
 * it if the call raises. */
int ln_store_get_part(lua_State *L, struct ln_store *store, struct ln_value *value);
int ln_store_put_part(lua_State *L, struct ln_store *store);

#endif
