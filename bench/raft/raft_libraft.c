/* raft_libraft ID DIR PORT ADDRESS...: the peer of raft_lunode.lua, with the same commands. */
#include <raft.h>
#include <raft/uv.h>
#include <signal.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

enum { PAYLOAD = 64, MAX_SAMPLES = 1 << 16, SAMPLE_EVERY = 64 };

static struct raft raft;
static uint64_t applied;

static struct {
    uv_stream_t *client;
    unsigned count, proposed, done, samples;
    uint64_t began, latencies[MAX_SAMPLES];
} load;

struct proposal {
    struct raft_apply request;
    uint64_t began; /* 0: it is not timed */
};

static void check(int status, const char *what) {
    if (status != 0) {
        fprintf(stderr, "raft_libraft: %s failed with %d: %s\n", what, status, raft_errmsg(&raft));
        exit(1);
    }
}

/* ---- the state machine */

static int apply(struct raft_fsm *fsm, const struct raft_buffer *entry, void **result) {
    (void)fsm;
    applied += entry->len;
    *result = &applied;
    return 0;
}

static int snapshot(struct raft_fsm *fsm, struct raft_buffer *buffers[], unsigned *count) {
    (void)fsm;
    *count = 1;
    *buffers = raft_malloc(sizeof **buffers);
    **buffers = (struct raft_buffer){raft_malloc(sizeof applied), sizeof applied};
    memcpy((*buffers)->base, &applied, sizeof applied);
    return 0;
}

static int restore(struct raft_fsm *fsm, struct raft_buffer *buffer) {
    (void)fsm;
    memcpy(&applied, buffer->base, sizeof applied);
    raft_free(buffer->base);
    return 0;
}

/* ---- the load */

static void reply(uv_stream_t *client, const char *text) {
    int fd = -1;
    check(uv_fileno((uv_handle_t *)client, &fd), "replying");
    dprintf(fd, "+%s\r\n", text);
    uv_close((uv_handle_t *)client, NULL);
}

static int ascending(const void *a, const void *b) {
    uint64_t x = *(const uint64_t *)a, y = *(const uint64_t *)b;
    return (x > y) - (x < y);
}

static void report(void) {
    char text[100];
    qsort(load.latencies, load.samples, sizeof *load.latencies, ascending);
    snprintf(text, sizeof text, "%.0f %.0f %.0f",
             load.count * 1e9 / (double)(uv_hrtime() - load.began),
             (double)load.latencies[load.samples / 2] / 1000,
             (double)load.latencies[load.samples * 99 / 100] / 1000);
    reply(load.client, text);
}

static void propose(void);

static void on_applied(struct raft_apply *request, int status, void *result) {
    struct proposal *proposal = (struct proposal *)request;
    (void)result;
    check(status, "a commit");
    if (proposal->began && load.samples < MAX_SAMPLES)
        load.latencies[load.samples++] = uv_hrtime() - proposal->began;
    free(proposal);
    if (++load.done == load.count)
        report();
    else if (load.proposed < load.count)
        propose();
}

static void propose(void) {
    struct proposal *proposal = malloc(sizeof *proposal);
    struct raft_buffer entry = {memset(raft_malloc(PAYLOAD), 'x', PAYLOAD), PAYLOAD};
    proposal->began = load.proposed++ % SAMPLE_EVERY == 0 ? uv_hrtime() : 0;
    check(raft_apply(&raft, &proposal->request, &entry, 1, on_applied), "a proposal");
}

/* ---- commands: one for each connection, which arrives in one read */

static void on_alloc(uv_handle_t *client, size_t size, uv_buf_t *buffer) {
    static char command[256];
    (void)client, (void)size;
    *buffer = uv_buf_init(memset(command, 0, sizeof command), sizeof command - 1);
}

static void on_command(uv_stream_t *client, ssize_t size, const uv_buf_t *buffer) {
    unsigned depth = 0;
    (void)size;
    uv_read_stop(client);
    if (sscanf(buffer->base, "*3 $7 propose $%*u %u $%*u %u", &depth, &load.count) != 2) {
        reply(client, raft_state(&raft) == RAFT_LEADER ? "yes" : "no");
        return;
    }
    load.client = client;
    load.proposed = load.done = load.samples = 0;
    load.began = uv_hrtime();
    while (load.proposed < depth)
        propose();
}

static void on_client(uv_stream_t *server, int status) {
    uv_tcp_t *client = malloc(sizeof *client);
    check(status || uv_tcp_init(server->loop, client) || uv_accept(server, (uv_stream_t *)client) ||
              uv_read_start((uv_stream_t *)client, on_alloc, on_command),
          "accepting a client");
}

int main(int argc, char **argv) {
    static struct raft_uv_transport transport;
    static struct raft_io io;
    struct raft_fsm fsm = {.version = 1, .apply = apply, .snapshot = snapshot, .restore = restore};
    struct raft_configuration members;
    struct sockaddr_in address;
    uv_tcp_t server;
    uv_loop_t *loop = uv_default_loop();
    int id = argc > 4 ? atoi(argv[1]) : 0;
    check(id < 1 || id > argc - 4, "reading ID DIR PORT ADDRESS...");
    signal(SIGPIPE, SIG_IGN);
#ifdef RAFT_VERSION_NUMBER /* 0.15 has neither */
    transport.version = 1;
#endif
    check(raft_uv_tcp_init(&transport, loop) || raft_uv_init(&io, loop, argv[2], &transport) ||
              raft_init(&raft, &io, &fsm, (raft_id)id, argv[3 + id]),
          "opening the member");
    raft_configuration_init(&members);
    for (int i = 4; i < argc; i++)
        check(raft_configuration_add(&members, (raft_id)i - 3, argv[i], RAFT_VOTER), argv[i]);
    raft_set_snapshot_threshold(&raft, (64 << 20) / PAYLOAD); /* as lunode's default */
    check(raft_bootstrap(&raft, &members) || raft_start(&raft), "starting the member");
    check(uv_ip4_addr("127.0.0.1", atoi(argv[3]), &address) || uv_tcp_init(loop, &server) ||
              uv_tcp_bind(&server, (struct sockaddr *)&address, 0) ||
              uv_listen((uv_stream_t *)&server, 16, on_client),
          "listening");
    return uv_run(loop, UV_RUN_DEFAULT);
}
