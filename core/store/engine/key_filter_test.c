#include "key_filter.h"
#include "test_dir.h"

#include <pthread.h>

enum { WORDS = 512, MANY_MISSES = 1 << 20 }; /* 5,300 keys fill it */

static struct ln_key_filter filter;
static struct ln_engine *engine;
static char path[64];

static int set_up(void **state) {
    (void)state;
    test_dir_make(path);
    filter = (struct ln_key_filter){.count = WORDS};
    return ln_engine_leveldb.open(path, &(struct ln_engine_options){.cache = 16UL * WORDS}, NULL,
                                  &engine);
}

static int tear_down(void **state) {
    (void)state;
    engine->ops->close(engine);
    free((void *)filter.words);
    free(filter.from);
    test_dir_remove(path);
    return 0;
}

static void write_keys(int from, int to, bool removes) {
    for (int key = from; key < to; key++) {
        if (removes) {
            engine->ops->remove(engine, &key, sizeof key);
        } else {
            ln_key_filter_add(&filter, &key, sizeof key);
            engine->ops->put(engine, &key, sizeof key, "value", 5);
        }
    }
    assert_int_equal(engine->ops->write(engine, false, NULL), LN_OK);
}

static void build(size_t max_bytes) {
    filter.misses = MANY_MISSES;
    ln_key_filter_build(&filter, engine, max_bytes);
}

static int count_excluded(int from, int to) {
    int count = 0;
    for (int key = from; key < to; key++)
        count += ln_key_filter_excludes(&filter, &key, sizeof key);
    return count;
}

static int count_found(struct ln_engine_snapshot *snapshot, int from, int to) {
    int count = 0;
    for (int key = from; key < to; key++) {
        char *value = NULL;
        size_t len;
        count += engine->ops->get(engine, snapshot, &key, sizeof key, NULL, &value, &len) == LN_OK;
        free(value);
    }
    return count;
}

static void it_takes_no_memory_until_reads_miss(void **state) {
    (void)state;
    write_keys(0, 1000, false);
    ln_key_filter_build(&filter, engine, SIZE_MAX);
    assert_null(filter.words);
    assert_int_equal(count_excluded(0, 2000), 0);
}

static void keys_that_are_written_during_the_scan_are_in_it(void **state) {
    (void)state;
    int count = 1000, steps = 0;
    write_keys(0, count, false);
    for (; count_excluded(-1000, 0) == 0; count += 20, steps++) {
        assert_true(steps < 100);
        build(1000);
        write_keys(count, count + 20, false);
    }
    assert_true(steps > 5);
    assert_int_equal(count_excluded(0, count), 0);
    assert_true(count_excluded(-1000, 0) > 950);
}

static void it_is_given_up_if_live_keys_fill_it(void **state) {
    (void)state;
    write_keys(0, 10000, false);
    build(SIZE_MAX);
    assert_true(filter.is_given_up);
    write_keys(10000, 11000, false);
    build(SIZE_MAX);
    assert_int_equal(count_excluded(0, 20000), 0);
}

static void *read_first_keys(void *is_done) {
    while (!*(atomic_bool *)is_done)
        if (count_excluded(0, 100) > 0)
            return is_done;
    return NULL;
}

static void it_is_rebuilt_without_deleted_keys_while_another_thread_reads(void **state) {
    (void)state;
    atomic_bool is_done = false;
    pthread_t reader;
    void *has_failed;
    write_keys(0, 100, false);
    build(SIZE_MAX);
    assert_int_equal(pthread_create(&reader, NULL, read_first_keys, &is_done), 0);
    for (int from = 100; from < 50000; from += 7000) {
        write_keys(from, from + 7000, false);
        write_keys(from, from + 7000, true);
        build(SIZE_MAX);
    }
    is_done = true;
    pthread_join(reader, &has_failed);
    assert_null(has_failed);
    assert_true(count_excluded(100, 50000) > 49000);
}

static void leveldb_finds_new_keys_and_those_that_only_a_snapshot_has(void **state) {
    (void)state;
    write_keys(0, 1000, false);
    struct ln_engine_snapshot *snapshot = engine->ops->snapshot(engine);
    write_keys(0, 500, true);
    assert_int_equal(count_found(NULL, -5000, 0), 0);
    write_keys(1000, 1500, false); /* builds the engine's own filter */
    write_keys(1500, 2000, false);
    assert_int_equal(count_found(NULL, 0, 3000), 1500);
    assert_int_equal(count_found(snapshot, 0, 3000), 1000);
    engine->ops->release(engine, snapshot);
}

#define TEST(name) cmocka_unit_test_setup_teardown(name, set_up, tear_down)

int main(void) {
    const struct CMUnitTest tests[] = {
        TEST(it_takes_no_memory_until_reads_miss),
        TEST(keys_that_are_written_during_the_scan_are_in_it),
        TEST(it_is_given_up_if_live_keys_fill_it),
        TEST(it_is_rebuilt_without_deleted_keys_while_another_thread_reads),
        TEST(leveldb_finds_new_keys_and_those_that_only_a_snapshot_has),
    };
    return cmocka_run_group_tests(tests, NULL, NULL);
}
