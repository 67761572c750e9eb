/* Remembers to which local address each peer of a UDP socket has last sent, so that a reply leaves
 * from it. For a socket on the wildcard address, the kernel would choose by the route, and a client
 * with a connected socket would drop the reply. Only for real descriptors. Not installed.
 *
 * The table is bounded: a peer's entry lasts until another peer with the same hash sends. */
#ifndef LUNODE_UDP_SOURCE_H
#define LUNODE_UDP_SOURCE_H

#include "addr.h"

#include <netinet/in.h>
#include <stdbool.h>
#include <sys/types.h>

/* An address of the socket's family. Zeroed, it leaves the choice to the kernel. */
union ln_udp_source {
    struct in_addr v4;
    struct in6_addr v6;
};

struct ln_udp_sources;

/* Returns a table, which the caller frees with `free`, if the socket is bound to the wildcard
 * address, and otherwise leaves *out as it is. LN_OK, -ENOMEM, … */
int ln_udp_sources_open(int fd, const struct ln_addr *bound, struct ln_udp_sources **out);

/* As recvfrom. */
ssize_t ln_udp_sources_receive(struct ln_udp_sources *sources, int fd, void *data, size_t size,
                               struct ln_addr *from);

/* sources may be NULL. */
union ln_udp_source ln_udp_sources_find(const struct ln_udp_sources *sources,
                                        const struct ln_addr *peer);

/* False, and nothing was sent: the source is zeroed, or the kernel has refused the datagram. */
bool ln_udp_send_from(int fd, const union ln_udp_source *source, const struct ln_addr *to,
                      const char *data, size_t len);

#endif
