/* Listen, and accept into streams. */
#ifndef LUNODE_TCP_SERVER_H
#define LUNODE_TCP_SERVER_H

#include "addr.h"
#include "tcp_stream.h"

#include <sys/types.h>

#ifdef __cplusplus
extern "C" {
#endif

struct ln_tcp_server;
struct ln_tls;

/* Descriptors that connections leave for the rest of the process. */
#define LN_SPARE_FILES 16

struct ln_tcp_server_options {
    int backlog;
    bool reuseport;                        /* SO_REUSEPORT: several may listen on one port */
    bool ipv6_only;                        /* else an IPv6 address takes IPv4, too, where it can */
    mode_t mode;                           /* of a Unix socket's file; 0: as the umask has it */
    size_t max_connections;                /* 0: no limit; past it, clients wait in the backlog */
    int spare_files;                       /* 0: LN_SPARE_FILES; see ln_tcp_listen */
    const struct ln_stream_events *events; /* of the accepted streams; borrowed */
    struct ln_tls *tls;                    /* NULL: none; borrowed, see ln_tcp_server_set_tls */
    /* A new connection, OPEN; with TLS, once the handshake is done. Required. */
    void (*on_accept)(struct ln_tcp_server *server, struct ln_stream *s, void *arg);
    /* The server is closed and its memory about to go: exactly once. May be NULL. */
    void (*on_close)(struct ln_tcp_server *server, void *arg);
    void *arg;
};

/* Binds and listens. Copies the options. The file of a Unix socket is made and removed as
 * ln_unix_listen has it. While no more than spare_files descriptors are free (an eighth of
 * RLIMIT_NOFILE, where that is less), or the system has none, connections wait in the backlog, and
 * accepting is taken up again a little later. LN_OK; -EADDRINUSE, -EACCES, … */
int ln_tcp_listen(struct ln_loop *loop, const struct ln_addr *addr,
                  const struct ln_tcp_server_options *options, struct ln_tcp_server **out);

/* Stops listening, at once, and removes a Unix socket's file. Its connections go on; on_close fires
 * in the closing phase after the last of them has closed. Idempotent. */
void ln_tcp_server_close(struct ln_tcp_server *server);

/* As ln_tcp_server_close, and resets the connections that remain after `grace` nanoseconds. The
 * timer ends with the last connection. A later call can only shorten the time. LN_OK or -ENOMEM. */
int ln_tcp_server_close_within(struct ln_tcp_server *server, int64_t grace);

/* Calls fn with the options' arg each time that the server cannot accept, and pauses. The status is
 * that of accept(2), or -EMFILE if only the spare descriptors are left. */
void ln_tcp_server_watch_failures(struct ln_tcp_server *server, void (*fn)(int status, void *arg));

/* Replaces the server's listening socket by that of `from`, with its backlog and socket options, so
 * that no client is refused. `from` keeps its connections and handshakes, and still has to be
 * closed. LN_OK; -EINVAL if `from` has no socket or `server` is closed; after another error neither
 * of them listens. */
int ln_tcp_server_take(struct ln_tcp_server *server, struct ln_tcp_server *from);

/* Closes without telling anyone, for owners that go away: no callback follows. */
void ln_tcp_server_discard(struct ln_tcp_server *server);

/* For those who come from now on. With NULL they have none. */
void ln_tcp_server_set_tls(struct ln_tcp_server *server, struct ln_tls *tls);

/* A gate for the output of its connections: see tcp_gate.h. */
void ln_tcp_server_hold(struct ln_tcp_server *server, uint64_t mark);
void ln_tcp_server_release(struct ln_tcp_server *server, uint64_t mark);

size_t ln_tcp_server_connections(const struct ln_tcp_server *server);

/* Bytes that its connections have not sent, or not consumed, at the end of the last flush phase. */
size_t ln_tcp_server_queued(const struct ln_tcp_server *server);

/* A stream's part of ln_tcp_server_queued; -1 if the stream is another server's, or aborted. */
ssize_t ln_tcp_server_queued_by(const struct ln_tcp_server *server, const struct ln_stream *s);

/* As ln_stream_set_shared_cap, for all its streams that have no such cap of their own. */
void ln_tcp_server_set_shared_cap(struct ln_tcp_server *server, size_t bytes);

/* How many streams that cap has closed since the last call. */
size_t ln_tcp_server_take_capped(struct ln_tcp_server *server);

/* Bytes that its connections have received and sent, those that have ended included. */
void ln_tcp_server_traffic(const struct ln_tcp_server *server, uint64_t *read, uint64_t *written);

/* The listening descriptor, or -1 once it is closed. */
int ln_tcp_server_fd(const struct ln_tcp_server *server);

int ln_tcp_server_sock(const struct ln_tcp_server *server, struct ln_addr *out);

#ifdef __cplusplus
}
#endif

#endif
