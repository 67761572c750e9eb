/* Datagrams that wait until the writes before them are on disk. The marks are those of a gate
 * (tcp_gate.h). Implemented in udp.c. Not installed. */
#ifndef LUNODE_UDP_QUEUE_H
#define LUNODE_UDP_QUEUE_H

#include "udp.h"

enum { LN_UDP_QUEUE_BYTES = 16 << 20 };

/* Zeroed at first. It keeps the order of the datagrams of all its sockets. */
struct ln_udp_queue {
    struct ln_udp_held *first, *last;
    size_t bytes;
};

/* As ln_udp_send, but copies the datagram into the queue. -ENOBUFS above LN_UDP_QUEUE_BYTES. If the
 * socket is closed meanwhile, it keeps its port until its last datagram has left the queue. */
int ln_udp_enqueue(struct ln_udp_queue *queue, uint64_t mark, struct ln_udp *udp,
                   const struct ln_addr *to, size_t count, const char *data, size_t len);

/* Sends the datagrams up to this mark. A failure only shows in the socket's counts. */
void ln_udp_release(struct ln_udp_queue *queue, uint64_t mark);

/* Empties the queue without sending. */
void ln_udp_discard(struct ln_udp_queue *queue);

#endif
