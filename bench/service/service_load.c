/* service_load HOST:PORT SERVER_PID msgpack|iproto OPERATION CONNECTIONS DEPTH CALLS [ROWS]:
 * loads a service, and checks that every response is a success.
 *
 * The operations add and get work on counters. For a table that has ROWS records, ins names new
 * ones in sequence, and fnd existing ones at random. The user `teller` calls pay with two accounts
 * and a new idempotency key.
 *
 * A closed loop: each connection has DEPTH calls in flight, and sends as many in one write as one
 * read has answered. Each call names one of KEYS counters. The run begins and ends in silence, so
 * that the server's CPU clock is exact. Prints one line, as echo_load does:
 *
 *   server CPU nanoseconds <TAB> calls per second <TAB> p50 microseconds <TAB> p99 microseconds
 */
#include "address.h"
#include "process_clock.h"

#include <errno.h>
#include <inttypes.h>
#include <netinet/tcp.h>
#include <poll.h>
#include <stdbool.h>
#include <stdlib.h>
#include <sys/socket.h>
#include <unistd.h>

enum { KEYS = 10000, MAX_CONNECTIONS = 64, MAX_DEPTH = 256, MAX_MESSAGE = 96, FIRST_ID = 1 << 16 };

enum protocol { MSGPACK, IPROTO };

struct connection {
    unsigned char in[MAX_DEPTH * MAX_MESSAGE];
    size_t have;
    int64_t sent_at[MAX_DEPTH]; /* in the order of sending; calls of one kind take about as long */
    size_t sent, answered;
};

static struct connection connections[MAX_CONNECTIONS];
static struct pollfd fds[MAX_CONNECTIONS];
static enum protocol protocol;
static const char *operation;
static uint32_t state = 1, run_id;
static bool is_payment;
static long rows = -1; /* for a table */

#define fail(...)                                                                                  \
    ((void)fprintf(stderr, "service_load: " __VA_ARGS__), (void)fputc('\n', stderr), exit(1))

static int64_t now(void) {
    struct timespec t;
    clock_gettime(CLOCK_MONOTONIC, &t);
    return (int64_t)t.tv_sec * 1000000000 + t.tv_nsec;
}

/* ---- protocols */

static size_t put_request(char *to, uint32_t id, const char *key) {
    int a = (int)(id >> 24), b = (int)(id >> 16 & 0xff), c = (int)(id >> 8 & 0xff),
        d = (int)(id & 0xff);
    if (protocol == MSGPACK) /* [0, id, operation, [key]] */
        return (size_t)sprintf(to, "\x94%c\xce%c%c%c%c\xa3%s\x91\xa9%s", 0, a, b, c, d, operation,
                               key);
    /* A length, {0: IPROTO_CALL, 1: id}, {0x22: operation, 0x21: [key]} */
    return (size_t)sprintf(to, "\x1b\x82%c\x0a\x01\xce%c%c%c%c\x82\x22\xa3%s\x21\x91\xa9%s", 0, a,
                           b, c, d, operation, key);
}

static size_t put_payment(char *to, uint32_t id, const char *from) {
    int a = (int)(id >> 24), b = (int)(id >> 16 & 0xff), c = (int)(id >> 8 & 0xff),
        d = (int)(id & 0xff);
    char key[24], payee[24];
    (void)sprintf(key, "%08x%08x", id * 2654435761U, run_id); /* scattered, as a UUID is */
    (void)sprintf(payee, "page%05u", id * 7919 % KEYS);
    if (protocol == MSGPACK) /* [0, id, "service.once", [key, "pay", from, payee, 5]] */
        return (size_t)sprintf(
            to, "\x94%c\xce%c%c%c%c\xacservice.once\x95\xb0%s\xa3pay\xa9%s\xa9%s\x05", 0, a, b, c,
            d, key, from, payee);
    return (size_t)sprintf(
        to, "\x37\x82%c\x0a\x01\xce%c%c%c%c\x82\x22\xa3pay\x21\x94\xb0%s\xa9%s\xa9%s\x05", 0, a, b,
        c, d, key, from, payee);
}

/* The size of the response at `at`, or 0 if it is incomplete. */
static size_t take_response(const unsigned char *at, size_t have) {
    size_t size = 0;
    bool is_success = true;
    if (protocol == MSGPACK && have >= 9) { /* [1, id, nil, an unsigned integer] */
        size = at[8] < 0x80 ? 9 : 9 + (1U << ((at[8] - 0xcc) & 3));
        is_success = at[7] == 0xc0 && (at[8] < 0x80 || (at[8] >= 0xcc && at[8] <= 0xcf));
    } else if (protocol == IPROTO && have >= 12) { /* a length, {0: 0, …}, … */
        size = 5 + ((size_t)at[3] << 8 | at[4]);
        is_success = memcmp(at + 6, "\x00\xce\0\0\0\0", 6) == 0;
    }
    if (!is_success)
        fail("a call has failed");
    return size <= have ? size : 0;
}

/* ---- the loop */

static void send_calls(size_t i, size_t count) {
    static char out[MAX_DEPTH * MAX_MESSAGE];
    static uint32_t id = FIRST_ID;
    struct connection *c = &connections[i];
    size_t size = 0;
    int64_t t = now();
    for (size_t n = 0; n < count; n++) {
        state = state * 1664525 + 1013904223;
        char key[24];
        if (rows < 0)
            (void)sprintf(key, "page%05u", (state >> 8) % KEYS);
        else
            (void)sprintf(key, "%09ld", operation[0] == 'i' ? rows++ : (state >> 8) % rows);
        size += (is_payment ? put_payment : put_request)(out + size, id++, key);
        c->sent_at[c->sent++ % MAX_DEPTH] = t;
    }
    if (count > 0 && write(fds[i].fd, out, size) != (ssize_t)size)
        fail("write: %s", strerror(errno));
}

/* Returns how many calls one read has answered. */
static size_t receive(size_t i, uint32_t *latencies) {
    struct connection *c = &connections[i];
    ssize_t n = read(fds[i].fd, c->in + c->have, sizeof c->in - c->have);
    if (n <= 0)
        fail("the server closed the connection: %s", n < 0 ? strerror(errno) : "end of file");
    c->have += (size_t)n;
    size_t at = 0, count = 0, size;
    int64_t t = now();
    for (; (size = take_response(c->in + at, c->have - at)) > 0; at += size) {
        int64_t took = t - c->sent_at[c->answered++ % MAX_DEPTH];
        latencies[count++] = took < UINT32_MAX ? (uint32_t)took : UINT32_MAX;
    }
    memmove(c->in, c->in + at, c->have - at);
    c->have -= at;
    return count;
}

static size_t least(size_t a, size_t b) {
    return a < b ? a : b;
}

static void run(size_t count, size_t depth, size_t calls, uint32_t *latencies) {
    size_t unsent = calls, done = 0;
    for (size_t i = 0; i < count; i++) {
        send_calls(i, least(depth, unsent));
        unsent -= least(depth, unsent);
    }
    while (done < calls) {
        if (poll(fds, count, 30000) <= 0)
            fail("the server does not answer");
        for (size_t i = 0; i < count; i++) {
            size_t answered = fds[i].revents ? receive(i, latencies + done) : 0;
            done += answered;
            send_calls(i, least(answered, unsent));
            unsent -= least(answered, unsent);
        }
    }
}

static void log_in(int fd) {
    static const char ours[] = "\x94\x00\x01\xacservice.auth\x92\xa6secret\xa6teller",
                      theirs[] = "\x0f\x82\x00\x0a\x01\x01\x82\x22\xa5login\x21\x90";
    unsigned char reply[MAX_MESSAGE];
    size_t size = (protocol == IPROTO ? sizeof theirs : sizeof ours) - 1;
    if (write(fd, protocol == IPROTO ? theirs : ours, size) != (ssize_t)size)
        fail("write: %s", strerror(errno));
    ssize_t n = read(fd, reply, sizeof reply);
    if (n < 5 || (protocol == IPROTO ? take_response(reply, (size_t)n) == 0 : reply[3] != 0xc0))
        fail("cannot log in");
}

static int open_connection(const struct sockaddr_in *addr) {
    char greeting[128];
    int fd = socket(AF_INET, SOCK_STREAM | SOCK_CLOEXEC, 0);
    if (fd < 0 || connect(fd, (const struct sockaddr *)addr, sizeof *addr) != 0)
        fail("connection: %s", strerror(errno));
    setsockopt(fd, IPPROTO_TCP, TCP_NODELAY, &(int){1}, sizeof(int));
    if (protocol == IPROTO &&
        recv(fd, greeting, sizeof greeting, MSG_WAITALL) != (ssize_t)sizeof greeting)
        fail("no greeting");
    if (is_payment)
        log_in(fd);
    return fd;
}

static int compare(const void *a, const void *b) {
    uint32_t x = *(const uint32_t *)a, y = *(const uint32_t *)b;
    return (x > y) - (x < y);
}

static size_t number(const char *text, long max) {
    long value = atol(text);
    if (value < 1 || value > max)
        fail("%s is not from 1 to %ld", text, max);
    return (size_t)value;
}

int main(int argc, char **argv) {
    struct sockaddr_in addr;
    if (argc < 8 || argc > 9 || !parse_address(argv[1], &addr) || strlen(argv[4]) != 3)
        fail("usage: HOST:PORT SERVER_PID msgpack|iproto OPERATION CONNECTIONS DEPTH CALLS [ROWS]");
    pid_t server = (pid_t)atol(argv[2]);
    protocol = strcmp(argv[3], "iproto") == 0 ? IPROTO : MSGPACK;
    operation = argv[4];
    is_payment = strcmp(operation, "pay") == 0;
    run_id = (uint32_t)(now() / 1000);
    if (argc == 9) {
        rows = atol(argv[8]);
        state =
            (uint32_t)rows + (uint32_t)atol(argv[7]); /* not the keys that the last run cached */
    }
    size_t count = number(argv[5], MAX_CONNECTIONS), depth = number(argv[6], MAX_DEPTH),
           calls = number(argv[7], 1000000000);
    uint32_t *latencies = calloc(calls, sizeof *latencies);
    if (!latencies)
        fail("no memory");
    for (size_t i = 0; i < count; i++)
        fds[i] = (struct pollfd){.fd = open_connection(&addr), .events = POLLIN};

    int64_t cpu_before = process_clock(server), began = now();
    run(count, depth, calls, latencies);
    int64_t ended = now(), cpu_after = process_clock(server);
    if (cpu_before < 0 || cpu_after < 0)
        fail("the server (pid %d) is gone", (int)server);

    qsort(latencies, calls, sizeof *latencies, compare);
    printf("%" PRId64 "\t%.0f\t%.1f\t%.1f\n", cpu_after - cpu_before,
           (double)calls * 1e9 / (double)(ended - began), latencies[calls / 2] / 1e3,
           latencies[calls * 99 / 100] / 1e3);
    return 0;
}
