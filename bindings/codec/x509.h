/* lunode.x509: the fields of a certificate as a table. Types in lunode.meta.lua. */
#ifndef LUNODE_BINDINGS_X509_H
#define LUNODE_BINDINGS_X509_H

#include <lua.h>
#include <stdbool.h>

/* Returns to Lua the fields of the certificate at index 1: DER, or the path of a simulated one. */
int ln_push_certificate(lua_State *L, bool is_simulated);

#endif
