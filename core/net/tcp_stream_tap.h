/* Internal: lets the bindings observe all output, also what encoders append to a queue in place. */
#ifndef LUNODE_TCP_STREAM_TAP_H
#define LUNODE_TCP_STREAM_TAP_H

#include "tcp_stream.h"

/* If set, it is called with the bytes of each write to a stream of this thread. */
extern _Thread_local void (*ln_stream_tap)(struct ln_stream *s, const char *data, size_t len);

#endif
