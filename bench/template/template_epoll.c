/* template_epoll DIR HOST:PORT: the server of `lunode new server` on bare epoll and LevelDB.
 *
 * Each iteration reads from the ready connections, syncs their writes, and then sends the replies.
 * Sends block, because the benchmark's clients always read. */
#include "database.h"
#include "listener.h"

#include <errno.h>
#include <unistd.h>

enum { MAX_EVENTS = 1024, INPUT_SIZE = 64 << 10 };

struct conn {
    int fd;
    char *out; /* the replies of this iteration */
    size_t out_len, out_size;
    size_t in_len;
    char in[INPUT_SIZE]; /* between iterations, an incomplete line */
};

static void put(struct conn *c, const char *data, size_t len) {
    if (c->out_len + len > c->out_size) {
        c->out_size = 2 * (c->out_len + len);
        char *grown = realloc(c->out, c->out_size);
        if (!grown)
            die("realloc");
        c->out = grown;
    }
    memcpy(c->out + c->out_len, data, len);
    c->out_len += len;
}

static void put_text(struct conn *c, const char *text) {
    put(c, text, strlen(text));
}

static void get(struct conn *c, const char *key, size_t key_len) {
    size_t len;
    char *value = database_get(key, key_len, &len);
    if (!value) {
        put_text(c, "NONE\n");
        return;
    }
    put_text(c, "VALUE ");
    put(c, value, len);
    put_text(c, "\n");
    free(value);
}

static void execute(struct conn *c, const char *line, const char *end) {
    static const char error[] = "ERR expected a command and a key\n";
    if (end - line <= 4) {
        put_text(c, error);
        return;
    }
    const char *key = line + 4;
    const char *space = memchr(key, ' ', (size_t)(end - key));
    size_t key_len = (size_t)((space ? space : end) - key);
    const char *value = space ? space + 1 : end;
    if (memcmp(line, "GET ", 4) == 0) {
        get(c, key, key_len);
    } else if (memcmp(line, "SET ", 4) == 0) {
        database_set(key, key_len, value, (size_t)(end - value));
        put_text(c, "OK\n");
    } else if (memcmp(line, "DEL ", 4) == 0) {
        database_set(key, key_len, NULL, 0);
        put_text(c, "OK\n");
    } else {
        put_text(c, error);
    }
}

/* False when the connection has ended, or a line has filled its buffer. */
static bool receive(struct conn *c) {
    ssize_t n = recv(c->fd, c->in + c->in_len, sizeof c->in - c->in_len, 0);
    if (n <= 0)
        return false;
    const char *line = c->in, *end = c->in + c->in_len + n, *newline;
    while ((newline = memchr(line, '\n', (size_t)(end - line)))) {
        execute(c, line, newline);
        line = newline + 1;
    }
    c->in_len = (size_t)(end - line);
    memmove(c->in, line, c->in_len);
    return c->in_len < sizeof c->in;
}

/* If this fails, the next `receive` ends the connection. */
static void send_replies(struct conn *c) {
    if (c->out_len > 0)
        (void)send(c->fd, c->out, c->out_len, MSG_NOSIGNAL);
    c->out_len = 0;
}

static void close_conn(struct conn *c) {
    close(c->fd);
    free(c->out);
    free(c);
}

static void accept_all(int listen_fd) {
    int fd;
    while ((fd = accept4(listen_fd, NULL, NULL, SOCK_CLOEXEC)) >= 0) {
        struct conn *c = calloc(1, sizeof *c);
        if (!c)
            die("calloc");
        c->fd = fd;
        watch(EPOLL_CTL_ADD, fd, EPOLLIN, c);
    }
}

static void iterate(int listen_fd) {
    struct epoll_event events[MAX_EVENTS];
    struct conn *served[MAX_EVENTS];
    int served_count = 0;
    int n = epoll_wait(epoll_fd, events, MAX_EVENTS, -1);
    if (n < 0 && errno != EINTR)
        die("epoll_wait");
    for (int i = 0; i < n; i++) {
        struct conn *c = events[i].data.ptr;
        if (!c)
            accept_all(listen_fd);
        else if (receive(c))
            served[served_count++] = c;
        else
            close_conn(c);
    }
    database_commit();
    for (int i = 0; i < served_count; i++)
        send_replies(served[i]);
}

int main(int argc, char **argv) {
    struct sockaddr_in addr;
    if (argc != 3 || !parse_address(argv[2], &addr)) {
        fprintf(stderr, "usage: template_epoll DIR HOST:PORT\n");
        return 2;
    }
    database_open(argv[1]);
    int listen_fd = listen_on(&addr);
    for (;;)
        iterate(listen_fd);
}
