/* What the memory budget for clients needs of servers and streams. This header is not installed. */
#ifndef LUNODE_TCP_MEMORY_H
#define LUNODE_TCP_MEMORY_H

#include "tcp_server.h"

/* How much consumed input the owner still holds. It counts for ln_tcp_server_queued. */
void ln_stream_charge(struct ln_stream *s, size_t bytes);

/* A stream's part of that; -1 if the stream is another server's, or aborted. */
ssize_t ln_tcp_server_queued_by(const struct ln_tcp_server *server, const struct ln_stream *s);

/* As ln_stream_set_shared_cap, for all its streams that have no such cap of their own. */
void ln_tcp_server_set_shared_cap(struct ln_tcp_server *server, size_t bytes);

/* How many streams that cap has closed since the last call. */
size_t ln_tcp_server_take_capped(struct ln_tcp_server *server);

#endif
