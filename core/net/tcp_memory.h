/* What the memory budget for clients needs of servers and streams. This header is not installed. */
#ifndef LUNODE_TCP_MEMORY_H
#define LUNODE_TCP_MEMORY_H

#include "tcp_server.h"

/* How much consumed input the owner still holds. It counts for ln_tcp_server_queued. */
void ln_stream_charge(struct ln_stream *s, size_t bytes);

/* Whether it is open, and a write has answered LN_STREAM_FULL for which on_writable is still owed.
 */
bool ln_stream_is_full(const struct ln_stream *s);

/* A stream's part of ln_tcp_server_queued; -1 if the stream is another server's, or aborted. */
ssize_t ln_tcp_server_queued_by(const struct ln_tcp_server *server, const struct ln_stream *s);

/* As ln_stream_set_shared_cap, for all its streams that have no such cap of their own. */
void ln_tcp_server_set_shared_cap(struct ln_tcp_server *server, size_t bytes);

/* How many streams that cap has closed since the last call. */
size_t ln_tcp_server_take_capped(struct ln_tcp_server *server);

#endif
