/* Streams that do not keep the loop alive while they are idle. */
#ifndef LUNODE_TCP_STREAM_BACKGROUND_H
#define LUNODE_TCP_STREAM_BACKGROUND_H

struct ln_stream;

/* From now on, the stream and its timeouts keep the loop alive only while it connects, sends or
 * closes. */
void ln_stream_set_background(struct ln_stream *s);

#endif
