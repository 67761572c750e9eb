/* echo_openssl CERT.pem: an echo server that is OpenSSL and epoll and nothing else, to measure ours
 * against. */
#include <errno.h>
#include <netinet/in.h>
#include <openssl/ssl.h>
#include <signal.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/epoll.h>
#include <sys/socket.h>
#include <unistd.h>

enum { SPACE = 64 << 10, MOST = 4096 };

struct conn {
    SSL *ssl;
    int fd;
    char *out; /* what was read and is not written yet */
    size_t len, sent;
    uint32_t events;
};

static int poller;

static void end(struct conn *c) {
    SSL_free(c->ssl);
    close(c->fd);
    free(c->out);
    free(c);
}

/* Writes what there is. Whether all of it went. */
static int flush(struct conn *c) {
    while (c->sent < c->len) {
        int n = SSL_write(c->ssl, c->out + c->sent, (int)(c->len - c->sent));
        if (n <= 0)
            return 0;
        c->sent += (size_t)n;
    }
    c->len = c->sent = 0;
    return 1;
}

static void serve(struct conn *c) {
    int n = 1;
    while (flush(c) && (n = SSL_read(c->ssl, c->out, SPACE)) > 0)
        c->len = (size_t)n;
    int error = SSL_get_error(c->ssl, n > 0 ? -1 : n);
    if (n <= 0 && error != SSL_ERROR_WANT_READ && error != SSL_ERROR_WANT_WRITE) {
        end(c);
        return;
    }
    struct epoll_event event = {.events = c->len > 0 ? EPOLLOUT : EPOLLIN, .data.ptr = c};
    if (event.events != c->events)
        (void)epoll_ctl(poller, EPOLL_CTL_MOD, c->fd, &event);
    c->events = event.events;
}

static void welcome(SSL_CTX *ctx, int listener) {
    int fd = accept4(listener, NULL, NULL, SOCK_NONBLOCK);
    struct conn *c = calloc(1, sizeof *c);
    if (fd < 0 || !c)
        exit(1);
    *c = (struct conn){.ssl = SSL_new(ctx), .fd = fd, .out = malloc(SPACE), .events = EPOLLIN};
    SSL_set_fd(c->ssl, fd);
    SSL_set_accept_state(c->ssl);
    struct epoll_event event = {.events = EPOLLIN, .data.ptr = c};
    (void)epoll_ctl(poller, EPOLL_CTL_ADD, fd, &event);
}

int main(int argc, char **argv) {
    if (argc != 2)
        return 2;
    (void)signal(SIGPIPE, SIG_IGN);
    SSL_CTX *ctx = SSL_CTX_new(TLS_server_method());
    if (SSL_CTX_use_certificate_chain_file(ctx, argv[1]) != 1 ||
        SSL_CTX_use_PrivateKey_file(ctx, argv[1], SSL_FILETYPE_PEM) != 1)
        return 1;
    SSL_CTX_set_mode(ctx, SSL_MODE_ENABLE_PARTIAL_WRITE | SSL_MODE_ACCEPT_MOVING_WRITE_BUFFER);
    struct sockaddr_in address = {.sin_family = AF_INET, .sin_addr.s_addr = htonl(INADDR_LOOPBACK)};
    int listener = socket(AF_INET, SOCK_STREAM, 0);
    if (bind(listener, (struct sockaddr *)&address, sizeof address) != 0 ||
        listen(listener, 128) != 0)
        return 1;
    poller = epoll_create1(0);
    struct epoll_event event = {.events = EPOLLIN, .data.ptr = NULL}, events[64];
    (void)epoll_ctl(poller, EPOLL_CTL_ADD, listener, &event);
    socklen_t size = sizeof address;
    (void)getsockname(listener, (struct sockaddr *)&address, &size);
    printf("listening on 127.0.0.1:%d\n", ntohs(address.sin_port));
    (void)fflush(stdout);
    for (;;) {
        int count = epoll_wait(poller, events, 64, -1);
        for (int i = 0; i < count; i++) {
            if (events[i].data.ptr)
                serve(events[i].data.ptr);
            else
                welcome(ctx, listener);
        }
    }
}
