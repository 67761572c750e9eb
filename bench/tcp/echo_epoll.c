/* echo_epoll HOST:PORT: the least an echo server can do, as the mark that ours is measured against.
 *
 * One thread, level-triggered epoll, one read and one write a message. What the socket does not
 * take is kept, and nothing more is read from that connection until it is gone. Port 0 lets the
 * kernel choose. */
#include "listener.h"

#include <errno.h>
#include <sys/resource.h>
#include <unistd.h>

enum { MAX_EVENTS = 1024, READ_SIZE = 64 << 10 };

struct conn {
    int fd;
    char *rest; /* what the socket did not take; NULL: nothing */
    size_t rest_at, rest_len;
};

static char input[READ_SIZE];

static void close_conn(struct conn *c) {
    close(c->fd);
    free(c->rest);
    free(c);
}

/* Sends what it can and says how much that was, or -1 when the connection is lost. */
static ssize_t send_some(int fd, const char *data, size_t len) {
    ssize_t n = send(fd, data, len, MSG_NOSIGNAL);
    return n < 0 && errno == EAGAIN ? 0 : n;
}

static void on_readable(struct conn *c) {
    ssize_t n = recv(c->fd, input, sizeof input, 0);
    if (n < 0 && errno == EAGAIN)
        return;
    ssize_t sent = n > 0 ? send_some(c->fd, input, (size_t)n) : -1;
    if (sent < 0) {
        close_conn(c);
    } else if (sent < n) {
        c->rest_len = (size_t)(n - sent);
        c->rest_at = 0;
        c->rest = malloc(c->rest_len);
        if (!c->rest)
            die("malloc");
        memcpy(c->rest, input + sent, c->rest_len);
        watch(EPOLL_CTL_MOD, c->fd, EPOLLOUT, c);
    }
}

static void on_writable(struct conn *c) {
    ssize_t sent = send_some(c->fd, c->rest + c->rest_at, c->rest_len - c->rest_at);
    if (sent < 0) {
        close_conn(c);
        return;
    }
    c->rest_at += (size_t)sent;
    if (c->rest_at == c->rest_len) {
        free(c->rest);
        c->rest = NULL;
        watch(EPOLL_CTL_MOD, c->fd, EPOLLIN, c);
    }
}

static void on_acceptable(int listen_fd) {
    int fd;
    /* NOLINTNEXTLINE(clang-analyzer-unix.Malloc): what is allocated here, epoll holds */
    while ((fd = accept4(listen_fd, NULL, NULL, SOCK_NONBLOCK | SOCK_CLOEXEC)) >= 0) {
        struct conn *c = calloc(1, sizeof *c);
        if (!c)
            die("calloc");
        c->fd = fd;
        watch(EPOLL_CTL_ADD, fd, EPOLLIN, c);
    }
    if (errno != EAGAIN && errno != ECONNABORTED)
        die("accept4");
}

int main(int argc, char **argv) {
    struct sockaddr_in addr;
    if (argc != 2 || !parse_address(argv[1], &addr)) {
        fprintf(stderr, "usage: echo_epoll HOST:PORT\n");
        return 2;
    }
    struct rlimit files;
    getrlimit(RLIMIT_NOFILE, &files);
    files.rlim_cur = files.rlim_max;
    setrlimit(RLIMIT_NOFILE, &files);

    int listen_fd = listen_on(&addr);
    for (;;) {
        struct epoll_event events[MAX_EVENTS];
        int n = epoll_wait(epoll_fd, events, MAX_EVENTS, -1);
        if (n < 0 && errno != EINTR)
            die("epoll_wait");
        for (int i = 0; i < n; i++) {
            struct conn *c = events[i].data.ptr;
            if (!c)
                on_acceptable(listen_fd);
            else if (c->rest)
                on_writable(c);
            else
                on_readable(c);
        }
    }
}
