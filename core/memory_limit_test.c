#include "memory_limit.h"
#include "test_dir.h"

#include <sys/resource.h>
#include <sys/stat.h>

enum { MIB = 1 << 20 };

static char root[64];

/* Creates the directories too. */
static void write_file(const char *name, const char *text) {
    for (const char *slash = name; (slash = strchr(slash + 1, '/')) != NULL;) {
        char dir[256];
        snprintf(dir, sizeof dir, "%s/%.*s", root, (int)(slash - name), name);
        (void)mkdir(dir, 0700);
    }
    test_dir_write(root, name, text);
}

static int set_up(void **state) {
    (void)state;
    test_dir_make(root);
    write_file("proc/meminfo", "MemTotal: 9999999 kB\nMemAvailable:    2048 kB\nBuffers: 1 kB\n");
    return 0;
}

static int tear_down(void **state) {
    (void)state;
    test_dir_remove(root);
    return 0;
}

static void skip_under_a_resource_limit(void) {
    struct rlimit space, data;
    assert_int_equal(getrlimit(RLIMIT_AS, &space) | getrlimit(RLIMIT_DATA, &data), 0);
    if (space.rlim_cur != RLIM_INFINITY || data.rlim_cur != RLIM_INFINITY)
        SKIP_BECAUSE("the test itself has a limit on its memory");
}

static void the_machine_must_have_the_memory_available(void **state) {
    (void)state;
    skip_under_a_resource_limit();
    assert_true(ln_memory_is_plentiful(root, (size_t)2 * MIB));
    assert_false(ln_memory_is_plentiful(root, (size_t)3 * MIB));
    write_file("proc/meminfo", "");
    assert_false(ln_memory_is_plentiful(root, MIB));
}

static void any_limit_of_the_group_or_above_it_counts(void **state) {
    (void)state;
    static const char *const files[][2] = {
        {"sys/fs/cgroup/a/b/memory.max", "max\n"},
        {"sys/fs/cgroup/a/b/memory.high", "max\n"},
        {"sys/fs/cgroup/a/memory.max", "max\n"},
        {"sys/fs/cgroup/memory.max", "max\n"},
        {"sys/fs/cgroup/memory/c/memory.limit_in_bytes", "9223372036854771712\n"},
        {"sys/fs/cgroup/memory/memory.limit_in_bytes", "9223372036854771712\n"},
    };
    skip_under_a_resource_limit();
    write_file("proc/self/cgroup", "5:cpu:/other\n4:memory:/c/not mounted\n0::/a/b\n");
    write_file("sys/fs/cgroup/other/memory.max", "1000\n");
    for (size_t i = 0; i < sizeof files / sizeof *files; i++) {
        write_file(files[i][0], "68719476736\n");
        assert_false(ln_memory_is_plentiful(root, MIB));
        write_file(files[i][0], files[i][1]);
        assert_true(ln_memory_is_plentiful(root, MIB));
    }
}

static void a_version_1_limit_above_the_mounted_group_counts(void **state) {
    (void)state;
    skip_under_a_resource_limit();
    write_file("proc/self/cgroup", "4:memory:/task/container\n");
    write_file("sys/fs/cgroup/memory/memory.stat",
               "rss 0\nhierarchical_memory_limit 9223372036854771712\n");
    assert_true(ln_memory_is_plentiful(root, MIB));
    write_file("sys/fs/cgroup/memory/memory.stat", "rss 0\nhierarchical_memory_limit 536870912\n");
    assert_false(ln_memory_is_plentiful(root, MIB));
}

static void any_resource_limit_counts(void **state) {
    (void)state;
    static const unsigned resources[] = {RLIMIT_AS, RLIMIT_DATA};
    skip_under_a_resource_limit();
    for (size_t i = 0; i < 2; i++) {
        assert_int_equal(setrlimit(resources[i], &(struct rlimit){1ULL << 60, RLIM_INFINITY}), 0);
        bool is_plentiful = ln_memory_is_plentiful(root, MIB);
        (void)setrlimit(resources[i], &(struct rlimit){RLIM_INFINITY, RLIM_INFINITY});
        assert_false(is_plentiful);
    }
}

#define TEST(name) cmocka_unit_test_setup_teardown(name, set_up, tear_down)

int main(void) {
    const struct CMUnitTest tests[] = {
        TEST(the_machine_must_have_the_memory_available),
        TEST(any_limit_of_the_group_or_above_it_counts),
        TEST(a_version_1_limit_above_the_mounted_group_counts),
        TEST(any_resource_limit_counts),
    };
    return cmocka_run_group_tests(tests, NULL, NULL);
}
