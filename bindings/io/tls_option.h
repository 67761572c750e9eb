/* The option `tls` of connections and servers. */
#ifndef LUNODE_BINDINGS_TLS_OPTION_H
#define LUNODE_BINDINGS_TLS_OPTION_H

#include "conn_options.h"
#include "tls.h"

/* Reads the value on top of the stack, and keeps what options->tls and ->server_name point to in
 * the list at index. Raises where a file cannot be taken. */
void ln_tls_take_option(lua_State *L, enum ln_conn_side side, int list,
                        struct ln_conn_options *options);

/* tcp_client.load_tls(options) */
int ln_tls_load(lua_State *L);

/* A session for the options. host: where a client has connected, NULL for a server; the certificate
 * must be for it unless the options name another, or it is a Unix socket. NULL: no memory. */
struct ln_tls_session *ln_tls_new_session(const struct ln_conn_options *options, const char *host);

/* conn:peer_certificate() */
int ln_push_peer_certificate(lua_State *L, const struct ln_tls_session *session);

/* conn:tls(): what both sides have agreed on. */
int ln_push_tls(lua_State *L, const struct ln_tls_session *session);

#endif
