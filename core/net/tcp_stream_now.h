/* Internal: sends or drops output before the end of the loop's iteration. */
#ifndef LUNODE_TCP_STREAM_NOW_H
#define LUNODE_TCP_STREAM_NOW_H

#include "tcp_stream.h"

/* Sends as much of the queue as gates permit and the kernel takes. It calls nothing back: the flush
 * at the end of the iteration sends the rest, and meets any failure again. */
void ln_stream_send_now(struct ln_stream *s);

/* Resets the stream with this status if it has anything unsent. That includes its end, which a peer
 * can take for an acknowledgement. */
void ln_stream_drop_output(struct ln_stream *s, int status);

#endif
