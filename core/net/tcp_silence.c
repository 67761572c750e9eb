#include "tcp_silence.h"

#include "loop.h"
#include "status.h"
#include "system.h"

#include <assert.h>
#include <errno.h>
#include <linux/sockios.h>
#include <netinet/in.h>
#include <netinet/tcp.h>
#include <sys/ioctl.h>
#include <sys/socket.h>

enum { LOOKS = 8 }; /* in a timeout */

void ln_silence_begin(struct ln_silence *q, int64_t timeout, int64_t now) {
    assert(timeout > 0 && q->due == 0);
    q->since = now;
    q->due = now + timeout / LOOKS;
}

int ln_silence_look(struct ln_silence *q, int fd, int64_t timeout, int64_t now) {
    struct tcp_info info = {0};
    socklen_t len = sizeof info;
    int left = 0;
    if (LN_SYS(ioctl, fd, SIOCOUTQ, &left) != 0 || left == 0 ||
        LN_SYS(getsockopt, fd, IPPROTO_TCP, TCP_INFO, &info, &len) != 0) {
        *q = (struct ln_silence){0}; /* all is acknowledged, or this is no TCP */
        return LN_OK;
    }
    int64_t heard = now - (int64_t)info.tcpi_last_ack_recv * (LN_SECOND / 1000);
    if (info.tcpi_unacked == 0 && info.tcpi_probes < 2) /* one may be under way, or lost */
        q->since = 0;
    else if (q->since == 0 || heard > q->since)
        q->since = now;
    if (q->since != 0 && now - q->since >= timeout)
        return -ETIMEDOUT;
    q->due = now + timeout / LOOKS;
    return LN_OK;
}
