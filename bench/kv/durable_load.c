/* durable_load ADDRESS MILLISECONDS WRITERS READERS MIXED: clients of SET and GET, each with one
 * command in flight. Writers send only SETs, readers only GETs of keys that nobody sets, and a
 * mixed client sends one SET in ten commands. Prints the SETs and the GETs per second. */
#include "address.h"

#include <netinet/tcp.h>
#include <stdlib.h>
#include <sys/epoll.h>
#include <time.h>
#include <unistd.h>

enum { KEYS = 100000, MAX_CLIENTS = 1000, TIMEOUT_MILLISECONDS = 20000 };

struct client {
    int fd;
    int set_percent;
    bool is_setting; /* the command in flight is a SET */
};

static _Noreturn void die(const char *what) {
    fprintf(stderr, "durable_load: %s\n", what);
    exit(1);
}

static double now(void) {
    struct timespec t;
    clock_gettime(CLOCK_MONOTONIC, &t);
    return (double)t.tv_sec + (double)t.tv_nsec / 1e9;
}

static void send_command(struct client *c) {
    char bytes[256];
    char prefix = c->set_percent > 0 ? 'w' : 'r';
    long key = random() % KEYS;
    int len;
    c->is_setting = random() % 100 < c->set_percent;
    if (c->is_setting)
        len = sprintf(bytes, "*3\r\n$3\r\nSET\r\n$8\r\n%c%07ld\r\n$64\r\n%064ld\r\n", prefix, key,
                      random());
    else
        len = sprintf(bytes, "*2\r\n$3\r\nGET\r\n$8\r\n%c%07ld\r\n", prefix, key);
    if (write(c->fd, bytes, (size_t)len) != len)
        die("cannot send a command");
}

/* A reply is so short that it arrives in one piece. */
static void receive_reply(const struct client *c) {
    char bytes[256];
    ssize_t len = read(c->fd, bytes, sizeof bytes);
    if (len <= 0 || bytes[0] != (c->is_setting ? '+' : '$') || bytes[len - 1] != '\n')
        die("the server has closed the connection, or has sent an unexpected reply");
}

/* The first command is not measured, because it includes the server's work for a new client. */
static void connect_client(struct client *c, const struct sockaddr_in *address, int epoll) {
    int on = 1;
    c->fd = socket(AF_INET, SOCK_STREAM, 0);
    if (connect(c->fd, (const struct sockaddr *)address, sizeof *address) != 0)
        die("cannot connect");
    setsockopt(c->fd, IPPROTO_TCP, TCP_NODELAY, &on, sizeof on);
    epoll_ctl(epoll, EPOLL_CTL_ADD, c->fd, &(struct epoll_event){EPOLLIN, {c}});
    send_command(c);
}

int main(int argc, char **argv) {
    static struct client clients[MAX_CLIENTS];
    struct sockaddr_in address;
    if (argc != 6 || !parse_address(argv[1], &address))
        die("usage: durable_load ADDRESS MILLISECONDS WRITERS READERS MIXED");
    int writers = atoi(argv[3]), readers = atoi(argv[4]);
    int count = writers + readers + atoi(argv[5]);
    if (count > MAX_CLIENTS)
        die("too many clients");
    int epoll = epoll_create1(0);
    srandom((unsigned)getpid());
    for (int i = 0; i < count; i++) {
        clients[i].set_percent = i < writers ? 100 : i < writers + readers ? 0 : 10;
        connect_client(&clients[i], &address, epoll);
    }
    for (int i = 0; i < count; i++)
        receive_reply(&clients[i]);

    double begun = now(), end = begun + atof(argv[2]) / 1000, sets = 0, gets = 0;
    for (int i = 0; i < count; i++)
        send_command(&clients[i]);
    for (int busy = count; busy > 0;) {
        struct epoll_event events[64];
        int ready = epoll_wait(epoll, events, 64, TIMEOUT_MILLISECONDS);
        if (ready <= 0)
            die("the server does not reply");
        for (int i = 0; i < ready; i++) {
            struct client *c = events[i].data.ptr;
            receive_reply(c);
            sets += c->is_setting;
            gets += !c->is_setting;
            if (now() < end)
                send_command(c);
            else
                busy--;
        }
    }
    double seconds = now() - begun;
    printf("%.0f %.0f\n", sets / seconds, gets / seconds);
    return 0;
}
