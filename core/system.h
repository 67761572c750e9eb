/* The system calls of the loop, the sockets and the log, for the real kernel or a simulated one.
 *
 * A descriptor tells which kernel it belongs to. Linux never returns a number from LN_SYSTEM_FIRST
 * on, so those are the simulator's, and a real call costs one more comparison. A simulated process
 * has LN_SYSTEM_FILES consecutive numbers. The first one stands for the process itself: it is the
 * epoll descriptor of its loop, and is passed to the calls that take no descriptor.
 *
 * Internal. A simulated descriptor is used on one thread only. */
#ifndef LUNODE_SYSTEM_H
#define LUNODE_SYSTEM_H

#include "addr.h"
#include "loop.h"

#include <poll.h>
#include <sys/epoll.h>
#include <sys/stat.h>

enum { LN_SYSTEM_FIRST = 1 << 30, LN_SYSTEM_FILES = 1 << 16, LN_SYSTEM_TEXT = 512 };

struct ln_tls_options;

/* A simulated thread runs each step of its work at once, and the step takes virtual time. */
enum ln_system_step {
    LN_STEP_BEGIN,   /* until LN_STEP_END, waits for the disk are the thread's and not the loop's */
    LN_STEP_END,     /* when the step's time has passed, all asyncs of the loop are posted */
    LN_STEP_IDLE,    /* instead of that: there was no work */
    LN_STEP_ELAPSED, /* returns the nanoseconds that the step has taken so far */
    LN_STEP_IS_OVER, /* returns whether its time has passed */
    LN_STEP_JOIN,    /* the loop blocks until then */
};

/* A real log allocates megabytes ahead, which a simulated node would rarely use up. So while a
 * fault fills its disk, each entry for which no room was reserved needs a new segment. */
enum ln_system_room { LN_ROOM_ASK, LN_ROOM_RESERVE, LN_ROOM_TAKE };

struct ln_system {
    /* These behave as the calls of the same names. errno may also be a negated ln_status. */
    int (*close)(int fd);
    int (*epoll_ctl)(int process, int op, int fd, struct epoll_event *event);
    int (*epoll_wait)(int process, struct epoll_event *events, int max, int timeout);
    int (*socket)(int process, int family, int type, int protocol);
    int (*bind)(int fd, const struct sockaddr *addr, socklen_t len);
    int (*listen)(int fd, int backlog);
    int (*accept4)(int fd, struct sockaddr *addr, socklen_t *len, int flags);
    int (*connect)(int fd, const struct sockaddr *addr, socklen_t len);
    int (*shutdown)(int fd, int how);
    ssize_t (*recv)(int fd, void *data, size_t size, int flags);
    ssize_t (*send)(int fd, const void *data, size_t size, int flags);
    ssize_t (*recvfrom)(int fd, void *data, size_t size, int flags, struct sockaddr *addr,
                        socklen_t *len);
    ssize_t (*sendto)(int fd, const void *data, size_t size, int flags, const struct sockaddr *addr,
                      socklen_t len);
    int (*getsockname)(int fd, struct sockaddr *addr, socklen_t *len);
    int (*getpeername)(int fd, struct sockaddr *addr, socklen_t *len);
    int (*getsockopt)(int fd, int level, int option, void *value, socklen_t *len);
    int (*setsockopt)(int fd, int level, int option, const void *value, socklen_t len);
    int (*ioctl)(int fd, unsigned long request, int *value); /* SIOCOUTQ, SIOCINQ */
    int (*poll)(struct pollfd *one); /* poll(one, 1, 0), for POLLIN and POLLRDHUP */
    int (*mkdir)(int process, const char *path, mode_t mode);
    int (*open)(int process, const char *path, int flags); /* of a directory */
    int (*openat)(int dir_fd, const char *name, int flags, ...);
    int (*renameat)(int dir_fd, const char *from, int same_dir_fd, const char *to);
    int (*unlinkat)(int dir_fd, const char *name, int flags);
    int (*flock)(int fd, int operation);
    int (*fstat)(int fd, struct stat *st); /* sets only the size */
    int (*fstatat)(int dir_fd, const char *name, struct stat *st, int flags);
    int (*fallocate)(int fd, int mode, off_t offset, off_t size);
    int (*fsync)(int fd);
    int (*fdatasync)(int fd);
    off_t (*lseek)(int fd, off_t offset, int whence); /* SEEK_DATA, SEEK_HOLE */
    ssize_t (*pread)(int fd, void *data, size_t size, off_t offset);
    ssize_t (*pwrite)(int fd, const void *data, size_t size, off_t offset);

    /* The rest replaces libraries and threads. Failures are statuses. */

    /* The monotonic clock, in nanoseconds. */
    int64_t (*clock)(int process);
    /* The loop's timers or jobs have changed between two iterations. */
    void (*wake)(int process);
    /* Copies the directory's name number `index`, from 0. LN_EOF after the last. */
    int (*list)(int dir_fd, size_t index, char name[LN_SYSTEM_TEXT]);
    /* Whether the log in the directory has room for an entry of len bytes. */
    bool (*has_room)(int dir_fd, size_t len, enum ln_system_room what);
    int64_t (*free_bytes)(int dir_fd);
    /* For the one thread that works in the directory. */
    int64_t (*step)(int dir_fd, enum ln_system_step what);
    /* Returns the number of addresses, or a status. The answer takes *delay nanoseconds. The caller
     * frees *out, also after a failure. */
    int (*resolve)(int process, const char *name, struct ln_addr **out, int64_t *delay);
    /* As ln_tls_shake; waits only for input. `agreed`: the peer's certificate, NUL, the protocol.
     */
    int (*shake)(int fd, const struct ln_tls_options *options, char agreed[LN_SYSTEM_TEXT]);
};

/* The simulator sets this before it creates a descriptor. */
extern const struct ln_system *ln_simulated;

static inline bool ln_is_simulated(int fd) {
    return fd >= LN_SYSTEM_FIRST;
}

/* The number that the descriptor has within its process. */
static inline int ln_system_number(int fd) {
    return ln_is_simulated(fd) ? fd % LN_SYSTEM_FILES : fd;
}

#define LN_SYS_FD(fd, ...) (fd)

/* LN_SYS(recv, fd, …) is recv(fd, …) in the kernel of fd, which is evaluated twice. */
#define LN_SYS(call, ...)                                                                          \
    (ln_is_simulated(LN_SYS_FD(__VA_ARGS__, 0)) ? ln_simulated->call(__VA_ARGS__)                  \
                                                : call(__VA_ARGS__))

/* For a call without a descriptor. `process` is a result of ln_loop_process, or -1 for this one. */
#define LN_SYS_IN(process, call, ...)                                                              \
    (ln_is_simulated(process) ? ln_simulated->call(process, __VA_ARGS__) : call(__VA_ARGS__))

/* ---- the loop of a simulated process */

int ln_loop_open_simulated(int process, struct ln_loop **out);
int ln_loop_process(const struct ln_loop *loop);

/* A simulated iteration can be suspended between two phases, so the simulator runs them one by one,
 * from 0. None of them sleeps. */
enum { LN_LOOP_PHASES = 7 };
void ln_loop_run_phase(struct ln_loop *loop, int phase);

/* When the loop has work: -1 now, INT64_MAX never; else when its first timer is due. */
int64_t ln_loop_due(const struct ln_loop *loop);

void ln_loop_post_all(struct ln_loop *loop);

/* Whether the signal has a watcher. ln_signal_deliver calls them. */
bool ln_signal_watched(const struct ln_loop *loop, int signum);
void ln_signal_deliver(struct ln_loop *loop, int signum);
/* How often the signal has arrived since its watchers were called. Async-signal-safe. */
unsigned ln_signal_pending(int signum);

#endif
