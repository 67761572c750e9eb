/* Internal: queues long output without a copy. */
#ifndef LUNODE_TCP_STREAM_LOAN_H
#define LUNODE_TCP_STREAM_LOAN_H

#include "tcp_stream.h"

/* Whether so many bytes would be the first in the queue, and be offered to the kernel in the next
 * flush phase. */
bool ln_stream_can_borrow(const struct ln_stream *s, size_t len);

/* As ln_stream_write, but borrows the bytes until that phase, and then copies only those that have
 * not left. They must stay until on_return is called, or the stream is aborted. on_return must not
 * use any stream. REQUIRES: ln_stream_can_borrow. */
int ln_stream_lend(struct ln_stream *s, const char *data, size_t len,
                   void (*on_return)(struct ln_stream *s));

#endif
