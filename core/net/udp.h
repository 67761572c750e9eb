/* UDP sockets over IPv4 or IPv6. A socket has one address family.
 *
 * The module has no queues: the kernel's socket buffers are the only ones, so memory is bounded by
 * net.core.rmem_default and net.core.wmem_default. It does not resolve names. */
#ifndef LUNODE_UDP_H
#define LUNODE_UDP_H

#include "addr.h"
#include "loop.h"

#ifdef __cplusplus
extern "C" {
#endif

enum {
    LN_UDP_MAX = 65507, /* largest payload to send: the limit of IPv4, applied to IPv6 too */
    LN_UDP_BATCH = 64,  /* datagrams received per socket and loop iteration */
};

struct ln_udp;

/* Counts of datagrams since the socket was bound. */
struct ln_udp_stats {
    uint64_t sent;        /* accepted by the kernel */
    uint64_t send_errors; /* refused by ln_udp_send */
    uint64_t received;    /* passed to the callback */
    uint64_t dropped;     /* discarded by the kernel, usually because the receive buffer was full */
};

/* Called for each datagram, which may be empty. `data` and `from` are valid only during the call.
 * The callback may send, and may close any socket. */
typedef void (*ln_udp_fn)(struct ln_udp *udp, const char *data, size_t len,
                          const struct ln_addr *from, void *arg);

/* Binds a socket and starts to receive. The socket keeps the loop alive until it is closed.
 * LN_OK; -EAFNOSUPPORT for a Unix address; -EADDRINUSE, -EADDRNOTAVAIL, -EMFILE, -ENOMEM, … */
int ln_udp_bind(struct ln_loop *loop, const struct ln_addr *addr, ln_udp_fn on_message, void *arg,
                struct ln_udp **out);

/* Passes one datagram to the kernel now, addressed to the first of the `count` addresses that has
 * the socket's family. Never blocks and never calls back. LN_OK does not imply delivery. After a
 * failure nothing was sent and the socket remains usable: -EMSGSIZE above LN_UDP_MAX; -EAGAIN if
 * the send buffer is full; -EAFNOSUPPORT if no address fits; -ENETUNREACH, … */
int ln_udp_send(struct ln_udp *udp, const struct ln_addr *to, size_t count, const char *data,
                size_t len);

int ln_udp_sock(const struct ln_udp *udp, struct ln_addr *out);

/* LN_OK, or the reason why the kernel did not report `dropped`; the other counts are always set. */
int ln_udp_stats(const struct ln_udp *udp, struct ln_udp_stats *out);

/* Releases the port now and discards unread datagrams. No callback follows, and the caller must not
 * use `udp` again. The memory is freed in the loop's closing phase. */
void ln_udp_close(struct ln_udp *udp);

#ifdef __cplusplus
}
#endif

#endif
