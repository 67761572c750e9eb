/* Servers behind a proxy that sends the PROXY protocol's header (proxy_header.h). Internal. */
#ifndef LUNODE_TCP_PROXY_H
#define LUNODE_TCP_PROXY_H

#include "networks.h"
#include "tcp_server.h"

/* The protocol asks for at least three, which cover a retransmission. */
enum { LN_PROXY_SECONDS = 5 };

struct ln_proxy_options {
    const struct ln_networks *proxies; /* borrowed while the server listens; NULL: any peer */
    /* A connection is being closed. Required. The status is -EACCES if its peer is not a proxy,
     * -ETIMEDOUT, LN_EOF if it has ended within the header, or one of ln_proxy_header_parse. It is
     * not called for a peer that leaves without sending anything, as a port check does. */
    void (*on_refused)(const struct ln_addr *peer, int status, void *arg);
};

/* Each connection must begin with a header, before TLS. on_accept is called after it, and
 * ln_stream_peer returns the address in it. REQUIRES: the loop has not run since ln_tcp_listen. */
void ln_tcp_server_expect_proxy(struct ln_tcp_server *server,
                                const struct ln_proxy_options *options);

/* Continues to read the header of an accepted stream, and no byte after it. LN_OK; -EAGAIN;
 * -ENOMEM; -ECONNRESET if the peer has left without sending anything; or as for on_refused. */
int ln_stream_read_proxy_header(struct ln_stream *s);

#endif
