#include "udp.h"

#include "fault.h"
#include "test.h"

#include <errno.h>

struct end {
    struct ln_udp *udp; /* NULL once closed */
    struct ln_addr addr, from;
    size_t count, len; /* datagrams received, and the length of the last */
    char data[LN_UDP_MAX];
    bool close_on_message;
};

static struct ln_loop *loop;
static struct end a, b;
static char payload[LN_UDP_MAX + 1];

static void close_end(struct end *e) {
    if (e->udp)
        ln_udp_close(e->udp);
    e->udp = NULL;
}

static void on_message(struct ln_udp *udp, const char *data, size_t len, const struct ln_addr *from,
                       void *arg) {
    struct end *e = arg;
    assert_ptr_equal(udp, e->udp);
    e->count++;
    e->len = len;
    e->from = *from;
    memcpy(e->data, data, len);
    if (e->close_on_message)
        close_end(e);
}

static struct ln_addr address(const char *host) {
    struct ln_addr addrs[LN_ADDR_MAX];
    assert_int_equal(ln_addr_parse(host, 0, addrs), 1);
    return addrs[0];
}

static int open_end(struct end *e, const char *host) {
    memset(e, 0, sizeof *e);
    struct ln_addr addr = address(host);
    int rc = ln_udp_bind(loop, &addr, on_message, e, &e->udp);
    return rc == LN_OK ? ln_udp_sock(e->udp, &e->addr) : rc;
}

static int send_to_b(size_t len) {
    return ln_udp_send(a.udp, &b.addr, 1, payload, len);
}

static struct ln_udp_stats stats_of(const struct end *e) {
    struct ln_udp_stats stats;
    assert_int_equal(ln_udp_stats(e->udp, &stats), LN_OK);
    return stats;
}

static void step(int64_t deadline) {
    assert_true(ln_loop_now(loop) < deadline);
    assert_int_equal(ln_loop_step(loop, LN_SECOND / 100), LN_OK);
}

static void await_count(const struct end *e, size_t count) {
    for (int64_t deadline = ln_loop_now(loop) + 30 * LN_SECOND; e->count < count;)
        step(deadline);
}

static int set_up(void **state) {
    (void)state;
    for (size_t i = 0; i < sizeof payload; i++)
        payload[i] = (char)(i % 101);
    return ln_loop_open(&loop) || open_end(&a, "127.0.0.1") || open_end(&b, "127.0.0.1");
}

static int tear_down(void **state) {
    (void)state;
    close_end(&a);
    close_end(&b);
    return ln_loop_close(loop);
}

static void delivers_whole_datagrams_with_their_source(void **state) {
    (void)state;
    static const size_t sizes[] = {0, 1, 1472, LN_UDP_MAX};
    for (size_t i = 0; i < sizeof sizes / sizeof *sizes; i++) {
        assert_int_equal(send_to_b(sizes[i]), LN_OK);
        assert_int_equal(b.count, i);
        await_count(&b, i + 1);
        assert_int_equal(b.len, sizes[i]);
        assert_memory_equal(b.data, payload, b.len);
        assert_int_equal(b.from.len, a.addr.len);
        assert_memory_equal(&b.from.ss, &a.addr.ss, a.addr.len);
    }
    assert_int_equal(stats_of(&a).sent, 4);
    assert_int_equal(stats_of(&b).received, 4);
}

static void counts_refused_sends_and_stays_usable(void **state) {
    (void)state;
    struct ln_addr port_zero = address("127.0.0.1"), both[] = {address("::1"), b.addr};
    assert_int_equal(send_to_b(LN_UDP_MAX + 1), -EMSGSIZE);
    assert_int_equal(ln_udp_send(a.udp, &port_zero, 1, "x", 1), -EINVAL);
    assert_int_equal(ln_udp_send(a.udp, both, 1, "x", 1), -EAFNOSUPPORT);
    assert_int_equal(ln_udp_send(a.udp, both, 2, "x", 1), LN_OK);
    await_count(&b, 1);
    assert_int_equal(stats_of(&a).send_errors, 3);
    assert_int_equal(stats_of(&a).sent, 1);
}

static void refuses_a_used_port_and_a_unix_address(void **state) {
    (void)state;
    struct ln_udp *udp = NULL;
    struct ln_addr path = address("unix:@udp");
    assert_int_equal(ln_udp_bind(loop, &a.addr, on_message, NULL, &udp), -EADDRINUSE);
    assert_int_equal(ln_udp_bind(loop, &path, on_message, NULL, &udp), -EAFNOSUPPORT);
    assert_null(udp);
}

static void limits_the_datagrams_of_one_iteration(void **state) {
    (void)state;
    for (int i = 0; i <= LN_UDP_BATCH; i++)
        assert_int_equal(send_to_b(1), LN_OK);
    await_count(&b, 1);
    assert_in_range(b.count, 1, LN_UDP_BATCH);
    await_count(&b, LN_UDP_BATCH + 1);
}

static void counts_what_overflows_the_receive_buffer(void **state) {
    (void)state;
    size_t sent = 0;
    for (; stats_of(&b).dropped == 0; sent++) {
        assert_true(sent < 10000);
        assert_int_equal(send_to_b(LN_UDP_MAX), LN_OK);
    }
    int64_t deadline = ln_loop_now(loop) + 30 * LN_SECOND;
    while (b.count + stats_of(&b).dropped != sent)
        step(deadline);
}

static void stops_when_closed_in_its_callback(void **state) {
    (void)state;
    b.close_on_message = true;
    assert_int_equal(send_to_b(1), LN_OK);
    assert_int_equal(send_to_b(2), LN_OK);
    close_end(&a);
    await_count(&b, 1);
    assert_int_equal(ln_loop_run(loop), LN_OK);
    assert_int_equal(b.count, 1);
    assert_int_equal(ln_udp_bind(loop, &b.addr, on_message, &b, &b.udp), LN_OK);
}

static void bind_scenario(const struct fault *fault) {
    fault_pause();
    assert_int_equal(ln_loop_open(&loop), LN_OK);
    fault_go_on();
    int rc = open_end(&a, "127.0.0.1");
    struct ln_udp_stats stats;
    if (rc == LN_OK)
        rc = ln_udp_stats(a.udp, &stats);
    assert_int_equal(rc, fault && fault_happened() ? -fault->error : LN_OK);
    close_end(&a);
    assert_int_equal(ln_loop_close(loop), LN_OK);
}

static void reports_each_failed_call_and_leaks_nothing(void **state) {
    (void)state;
    static const struct fault faults[] = {
        {FAULT_malloc, ENOMEM, false},       {FAULT_socket, EMFILE, false},
        {FAULT_bind, EACCES, false},         {FAULT_epoll_ctl, ENOSPC, false},
        {FAULT_getsockname, ENOBUFS, false}, {FAULT_getsockopt, ENOPROTOOPT, false},
    };
    fault_each(faults, sizeof faults / sizeof *faults, bind_scenario);
}

#define TEST(name) cmocka_unit_test_setup_teardown(name, set_up, tear_down)

int main(void) {
    const struct CMUnitTest tests[] = {
        TEST(delivers_whole_datagrams_with_their_source),
        TEST(counts_refused_sends_and_stays_usable),
        TEST(refuses_a_used_port_and_a_unix_address),
        TEST(limits_the_datagrams_of_one_iteration),
        TEST(counts_what_overflows_the_receive_buffer),
        TEST(stops_when_closed_in_its_callback),
        cmocka_unit_test_teardown(reports_each_failed_call_and_leaks_nothing, fault_report),
    };
    return cmocka_run_group_tests(tests, NULL, NULL);
}
