/* The errors that a store raises when its disk fails or is full. Types in lunode.meta.lua.
 *
 * They are userdata, because servers take a raised table for the answer of a handler, and would
 * neither log it nor count it as a failure. */
#ifndef LUNODE_BINDINGS_STORE_ERROR_H
#define LUNODE_BINDINGS_STORE_ERROR_H

#include <lua.h>

/* Registers the type. on_uncaught gets the handle and the message of a refusal that the script has
 * not caught. */
void ln_store_error_open(lua_State *L, lua_CFunction on_uncaught);

/* Raises an error with this code, such as "ENOSPC", and this message. */
int ln_store_raise(lua_State *L, const char *code, const char *message);

/* The same for a write that a full disk refuses. The store's handle is at index 1. */
int ln_store_raise_refusal(lua_State *L, const char *code, const char *message);

#endif
