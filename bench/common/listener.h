/* The listening socket and the epoll instance of a server in C. Any error ends the process. */
#ifndef LUNODE_BENCH_LISTENER_H
#define LUNODE_BENCH_LISTENER_H

#include "address.h"

#include <netinet/tcp.h>
#include <stdlib.h>
#include <sys/epoll.h>
#include <sys/socket.h>

enum { BACKLOG = 511 };

static int epoll_fd;

static inline _Noreturn void die(const char *what) {
    perror(what);
    exit(1);
}

static inline void watch(int op, int fd, uint32_t events, void *ptr) {
    struct epoll_event ev = {.events = events, .data.ptr = ptr};
    if (epoll_ctl(epoll_fd, op, fd, &ev) != 0)
        die("epoll_ctl");
}

/* Creates `epoll_fd` and a nonblocking listener, whose events have a NULL pointer. Its connections
 * inherit TCP_NODELAY. Prints the address, because port 0 lets the kernel choose. */
static inline int listen_on(struct sockaddr_in *addr) {
    socklen_t len = sizeof *addr;
    int fd = socket(AF_INET, SOCK_STREAM | SOCK_NONBLOCK | SOCK_CLOEXEC, 0);
    if (fd < 0)
        die("socket");
    setsockopt(fd, SOL_SOCKET, SO_REUSEADDR, &(int){1}, sizeof(int));
    setsockopt(fd, IPPROTO_TCP, TCP_NODELAY, &(int){1}, sizeof(int));
    if (bind(fd, (struct sockaddr *)addr, len) != 0 || listen(fd, BACKLOG) != 0 ||
        getsockname(fd, (struct sockaddr *)addr, &len) != 0)
        die("listen");
    epoll_fd = epoll_create1(EPOLL_CLOEXEC);
    if (epoll_fd < 0)
        die("epoll_create1");
    watch(EPOLL_CTL_ADD, fd, EPOLLIN, NULL);
    printf("listening on %s:%d\n", inet_ntoa(addr->sin_addr), ntohs(addr->sin_port));
    fflush(stdout);
    return fd;
}

#endif
