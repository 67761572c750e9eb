/* The option `proxy_protocol`, and the module lunode.networks. Types in lunode.meta.lua. */
#ifndef LUNODE_BINDINGS_PROXIES_H
#define LUNODE_BINDINGS_PROXIES_H

#include "conn_options.h"
#include "tcp_proxy.h"

/* Takes the option on top of the stack. The list of callbacks at index `list` keeps its networks.
 */
void ln_proxy_take_option(lua_State *L, int list, struct ln_conn_options *options);

/* Pushes a warning for on_refused of tcp_proxy.h. `unlogged` connections were refused before it. */
const char *ln_proxy_push_refusal(lua_State *L, const char *to, const char *from, int status,
                                  size_t unlogged);

#endif
