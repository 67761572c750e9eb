/* For owners that handle a message asynchronously: see tcp_stream_end.c. This header is not
 * installed. */
#ifndef LUNODE_TCP_STREAM_END_H
#define LUNODE_TCP_STREAM_END_H

#include "tcp_stream.h"

/* A busy owner is offered no input, and has no read timeout. Unlike a paused stream, this one reads
 * ahead, and so notices that the peer leaves. */
void ln_stream_set_busy(struct ln_stream *s, bool busy);

struct ln_stream_end_events {
    /* Runs once if the peer has left and the owner holds up the end. Returns whether the owner has
     * taken notice, in which case the end waits for it without a limit. */
    bool (*on_hangup)(struct ln_stream *s);
    /* The socket has failed with a full queue, so that queue will never drain. Returns whether
     * the owner wants on_writable each time. Otherwise the end has a limit despite on_hangup. */
    bool (*on_discard)(struct ln_stream *s);
};

/* Borrows the events, all of which are required. */
void ln_stream_set_end_events(struct ln_stream *s, const struct ln_stream_end_events *events);

/* Bytes in the kernel's receive queue, including the overhead of TLS. */
size_t ln_stream_unread(const struct ln_stream *s);

/* What has arrived from the peer, even if the loop has not read it yet. The bytes of a TLS stream
 * do not count, because they may be session tickets. */
enum ln_stream_pending { LN_PENDING_NOTHING, LN_PENDING_BYTES, LN_PENDING_END };
enum ln_stream_pending ln_stream_pending(const struct ln_stream *s);

/* Whether the loop takes bytes from that queue. */
bool ln_stream_is_reading(const struct ln_stream *s);

#endif
