#include "udp.h"

#include "system.h"

#include <assert.h>
#include <errno.h>
#include <linux/sock_diag.h>
#include <netinet/in.h>
#include <stdlib.h>
#include <sys/epoll.h>
#include <unistd.h>

static_assert(LN_LOOP_READ >= UINT16_MAX, "the read buffer must hold any datagram");

struct ln_udp {
    struct ln_loop *loop;
    struct ln_io io;
    int fd; /* -1 once closed */
    sa_family_t family;
    ln_udp_fn on_message;
    void *arg;
    struct ln_udp_stats stats;
    struct ln_job close_job;
};

/* The batch is limited so that a flood cannot starve timers and other sockets. */
static void on_io(struct ln_io *io, uint32_t events) {
    struct ln_udp *udp = LN_OWNER(struct ln_udp, io, io);
    char *space = ln_loop_space(udp->loop);
    (void)events;
    for (int i = 0; i < LN_UDP_BATCH && udp->fd >= 0; i++) {
        struct ln_addr from = {.len = sizeof from.ss};
        ssize_t len = LN_SYS(recvfrom, udp->fd, space, LN_LOOP_READ, 0, (struct sockaddr *)&from.ss,
                             &from.len);
        /* An unconnected socket receives no ICMP errors, so every failure is transient. The loop
         * calls again if a datagram is still waiting. */
        if (len < 0)
            return;
        udp->stats.received++;
        udp->on_message(udp, space, (size_t)len, &from, udp->arg);
    }
}

/* No SO_REUSEADDR: for UDP it would let a second process bind the port and take its datagrams. */
static int bind_socket(int fd, const struct ln_addr *addr) {
    int on = 1;
    if (addr->ss.ss_family == AF_INET6 &&
        LN_SYS(setsockopt, fd, IPPROTO_IPV6, IPV6_V6ONLY, &on, sizeof on) != 0)
        return -errno;
    return LN_SYS(bind, fd, (const struct sockaddr *)&addr->ss, addr->len) == 0 ? LN_OK : -errno;
}

int ln_udp_bind(struct ln_loop *loop, const struct ln_addr *addr, ln_udp_fn on_message, void *arg,
                struct ln_udp **out) {
    sa_family_t family = addr->ss.ss_family;
    if (family != AF_INET && family != AF_INET6)
        return -EAFNOSUPPORT;
    struct ln_udp *udp = malloc(sizeof *udp);
    if (!udp)
        return -ENOMEM;
    *udp = (struct ln_udp){.loop = loop, .family = family, .on_message = on_message, .arg = arg};
    udp->fd = LN_SYS_IN(ln_loop_process(loop), socket, family,
                        SOCK_DGRAM | SOCK_NONBLOCK | SOCK_CLOEXEC, 0);
    int rc = udp->fd < 0 ? -errno : bind_socket(udp->fd, addr);
    if (rc == LN_OK)
        rc = ln_io_start(loop, &udp->io, udp->fd, EPOLLIN, on_io);
    if (rc != LN_OK) {
        if (udp->fd >= 0)
            LN_SYS(close, udp->fd);
        free(udp);
        return rc;
    }
    *out = udp;
    return LN_OK;
}

static int transmit(const struct ln_udp *udp, const struct ln_addr *to, size_t count,
                    const char *data, size_t len) {
    if (len > LN_UDP_MAX)
        return -EMSGSIZE;
    for (size_t i = 0; i < count; i++) {
        if (to[i].ss.ss_family != udp->family)
            continue;
        ssize_t sent =
            LN_SYS(sendto, udp->fd, data, len, 0, (const struct sockaddr *)&to[i].ss, to[i].len);
        return sent < 0 ? -errno : LN_OK;
    }
    return -EAFNOSUPPORT;
}

int ln_udp_send(struct ln_udp *udp, const struct ln_addr *to, size_t count, const char *data,
                size_t len) {
    assert(udp->fd >= 0);
    int rc = transmit(udp, to, count, data, len);
    if (rc == LN_OK)
        udp->stats.sent++;
    else
        udp->stats.send_errors++;
    return rc;
}

int ln_udp_sock(const struct ln_udp *udp, struct ln_addr *out) {
    out->len = sizeof out->ss;
    return LN_SYS(getsockname, udp->fd, (struct sockaddr *)&out->ss, &out->len) == 0 ? LN_OK
                                                                                     : -errno;
}

int ln_udp_stats(const struct ln_udp *udp, struct ln_udp_stats *out) {
    uint32_t memory[SK_MEMINFO_VARS] = {0};
    socklen_t len = sizeof memory;
    int rc =
        LN_SYS(getsockopt, udp->fd, SOL_SOCKET, SO_MEMINFO, memory, &len) == 0 ? LN_OK : -errno;
    *out = udp->stats;
    out->dropped = memory[SK_MEMINFO_DROPS];
    return rc;
}

static void on_closing(struct ln_job *job) {
    free(LN_OWNER(struct ln_udp, close_job, job));
}

void ln_udp_close(struct ln_udp *udp) {
    assert(udp->fd >= 0);
    ln_io_stop(&udp->io);
    LN_SYS(close, udp->fd);
    udp->fd = -1;
    ln_loop_closing(udp->loop, &udp->close_job, on_closing);
}
