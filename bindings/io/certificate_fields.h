/* The fields of a certificate as a table. Types in lunode.meta.lua. */
#ifndef LUNODE_BINDINGS_CERTIFICATE_FIELDS_H
#define LUNODE_BINDINGS_CERTIFICATE_FIELDS_H

#include <lua.h>

/* tcp_client.read_certificate */
int ln_read_certificate(lua_State *L);

#endif
