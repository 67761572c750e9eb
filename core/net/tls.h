/* TLS for streams, by OpenSSL: contexts, and sessions on sockets that never block.
 *
 * A context has the certificate that its side shows and those that it trusts; it is read once, and
 * many sessions share it. A session is one connection's. It reads a socket in one system call, as a
 * plain stream does, and decrypts all that has come: nothing is left behind that epoll would not
 * tell of. TLS 1.2 and up, unless OpenSSL's configuration sets a higher minimum. */
#ifndef LUNODE_TLS_H
#define LUNODE_TLS_H

#include "status.h"

#include <stdbool.h>
#include <stddef.h>
#include <stdint.h>
#include <sys/types.h>

struct ln_tls;
struct ln_tls_session;

enum ln_tls_verify {
    LN_TLS_TRUST_ALL, /* the peer's certificate is not looked at */
    LN_TLS_OPTIONAL,  /* servers: a client may have none; one that it has must be right */
    LN_TLS_REQUIRED,
    LN_TLS_CHAIN, /* clients: as LN_TLS_REQUIRED, but the certificate may be for any name */
};

struct ln_tls_options {
    bool server;
    const char *cert, *key; /* PEM files; a client may have neither (NULL) */
    const char *ca; /* authorities to trust: PEM file or hashed directory; NULL: the system's */
    enum ln_tls_verify verify;
    bool plain;          /* servers: who does not speak TLS may come, too */
    const uint8_t *alpn; /* protocols as on the wire: each with its length before it */
    unsigned alpn_len;
    bool simulated; /* for simulated sockets: no file is read, and nothing is encrypted */
};

/* Reads the files. LN_OK; or -EINVAL, -ENOMEM, with a sentence that names the file. A key that is
 * encrypted or does not match the certificate is refused. */
int ln_tls_open(const struct ln_tls_options *options, struct ln_detail *detail,
                struct ln_tls **out);

struct ln_tls_certificate {
    int64_t not_before, not_after; /* Unix time: the period in which the whole chain is valid */
    const char *untrusted;         /* why the context's own authorities reject it, or NULL */
};

/* Describes the certificate that the context presents. false: it has none. */
bool ln_tls_certificate(const struct ln_tls *tls, struct ln_tls_certificate *out);

/* Sessions that there are go on. */
void ln_tls_close(struct ln_tls *tls);

/* server_name: clients: whom the certificate must be for, a name or an address. NULL: no memory, or
 * a name that is none. */
struct ln_tls_session *ln_tls_session_new(struct ln_tls *tls, const char *server_name);
void ln_tls_session_free(struct ln_tls_session *session);

/* Goes on with the handshake on fd, which is connected. LN_OK: it is done; -EAGAIN: call again once
 * epoll tells of *events; LN_TLS_PLAIN: the client speaks no TLS, and may come without; or why
 * there will be no connection. */
enum { LN_TLS_PLAIN = 1 };
int ln_tls_shake(struct ln_tls_session *session, int fd, uint32_t *events);

/* As recv and send: bytes, 0 at the peer's end, or -1 with errno, which may be one of ln_status
 * negated. A send that did not take everything must be followed by one with at least the bytes that
 * are left. */
ssize_t ln_tls_recv(struct ln_tls_session *session, void *space, size_t size);
ssize_t ln_tls_send(struct ln_tls_session *session, const void *data, size_t len);

/* The least that ln_tls_recv takes as size. */
enum { LN_TLS_LEAST_READ = 32 << 10 };

/* Whether the end, or a failure, was in the bytes that the last ln_tls_recv has read. The next one
 * tells, and no event of the socket would ask for it. */
bool ln_tls_over(const struct ln_tls_session *session);

/* Tells the peer that nothing follows; the socket's own end comes behind it. LN_OK or -EAGAIN. */
int ln_tls_end(struct ln_tls_session *session);

struct ln_tls_info {
    const char *version, *cipher;
    const uint8_t *alpn; /* the protocol agreed on, not terminated */
    unsigned alpn_len;
    char peer[256]; /* the subject of its certificate; "": it has none */
};

void ln_tls_info(const struct ln_tls_session *session, struct ln_tls_info *out);

/* The size of the peer's certificate in DER, 0 if it has none. Writes it to out unless NULL.
 * A server gets a certificate only if it verifies it. */
size_t ln_tls_peer_certificate(const struct ln_tls_session *session, uint8_t *out);

#endif
