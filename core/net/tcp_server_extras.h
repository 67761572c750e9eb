/* What the Lua binding needs of a server beyond tcp_server.h. This header is not installed. */
#ifndef LUNODE_TCP_SERVER_EXTRAS_H
#define LUNODE_TCP_SERVER_EXTRAS_H

#include "tcp_server.h"

/* As ln_tcp_server_close, and resets the connections that remain after `grace` nanoseconds. The
 * timer ends with the last connection. A later call can only shorten the time. LN_OK or -ENOMEM. */
int ln_tcp_server_close_within(struct ln_tcp_server *server, int64_t grace);

/* Calls fn with the options' arg each time that the server cannot accept, and pauses. The status is
 * that of accept(2), or -EMFILE if only the spare descriptors are left. */
void ln_tcp_server_watch_failures(struct ln_tcp_server *server, void (*fn)(int status, void *arg));

#endif
