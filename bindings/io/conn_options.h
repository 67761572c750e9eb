/* What scripts can say of connections. */
#ifndef LUNODE_BINDINGS_CONN_OPTIONS_H
#define LUNODE_BINDINGS_CONN_OPTIONS_H

#include "decoder.h"
#include "tcp_stream.h"

struct ln_networks;
struct ln_tls;

/* Some options are for one side only. */
enum ln_conn_side { LN_CLIENT, LN_SERVER };

/* What a table of options holds beside callbacks. */
struct ln_conn_options {
    struct ln_stream_limits limits;
    size_t shared_cap;
    struct ln_stream_timeouts timeouts;
    struct ln_stream_keepalive keepalive;
    bool nodelay, sets_nodelay, sets_keepalive; /* these are applied only where they were given */
    struct ln_decoder_options decoder;
    struct ln_decoder_settings settings;
    bool queue_replies; /* messages are taken though the replies before them are not */
    struct ln_tls *tls; /* NULL: none */
    const char *server_name;
    bool verifies;  /* the peer's certificate */
    bool simulated; /* of a simulated process */
    /* LN_CLIENT */
    int64_t connect_timeout;
    bool omits_peer;    /* from the messages of errors, because the caller names it */
    const char *source; /* borrowed from the table; NULL: not given */
    /* LN_SERVER */
    int backlog;
    size_t max_connections;
    int spare_files; /* 0: not given */
    bool reuseport, ipv6_only, expects_proxy;
    const struct ln_networks *proxies; /* NULL: any peer may send the header */
    mode_t mode;                       /* of a Unix socket's file; 0: not given */
};

/* Reads the options and callbacks at index, a table; pushes the list of callbacks. Raises on a key
 * it does not know, and on values of the wrong type. REQUIRES: ln_process_of works. */
void ln_conn_check_options(lua_State *L, int index, enum ln_conn_side side,
                           struct ln_conn_options *options);

/* Reads the table at index for an open connection, into what holds its settings as they are. Raises
 * as above. */
void ln_conn_check_settings(lua_State *L, int index, struct ln_conn_options *options);

/* Puts the function on top of the stack into the list of callbacks at index `list`. Raises if the
 * name is not that of a callback. */
void ln_conn_set_callback(lua_State *L, const char *name, int list);

#endif
