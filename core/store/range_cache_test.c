/* Scans through the range cache: their results against an array, with enough rows for many pages,
 * and their cost in rows visited. store_model_test.c mixes them with all other operations. */
#include "store_test.h"

enum { ROWS = 20000 };

static uint64_t seed;
static uint16_t lengths[ROWS]; /* of the values, plus 1; 0: there is no such row */

static unsigned below(unsigned n) {
    seed = seed * 6364136223846793005u + 1442695040888963407u;
    return (unsigned)(seed >> 33) % n;
}

/* Half of the keys share more bytes than the directory keeps of each. */
static const char *key_of(unsigned i, char key[48]) {
    (void)snprintf(key, 48, "%s%05u", i < ROWS / 2 ? "a" : "b-with-a-long-common-prefix-", i);
    return key;
}

static void write_row(struct ln_store *s, unsigned i, unsigned length) {
    char key[48], value[2000];
    memset(value, (int)(length % 251), length);
    key_of(i, key);
    lengths[i] = (uint16_t)length;
    if (length)
        assert_int_equal(ln_store_put(s, key, strlen(key), value, length - 1), LN_OK);
    else
        drop(s, key);
}

static struct ln_store *open_filled(size_t cache) {
    struct ln_store_options options = LN_STORE_OPTIONS_DEFAULT;
    options.cache = cache;
    struct ln_store *s = open_with(&options, NULL);
    seed = 1;
    for (unsigned i = 0; i < ROWS; i++)
        write_row(s, i, 4);
    commit(s);
    return s;
}

static struct ln_scan *scan_between(struct ln_store *s, unsigned from, unsigned to, bool reverse) {
    char low[48], high[48];
    struct ln_scan *sc = NULL;
    key_of(from, low);
    key_of(to, high);
    assert_int_equal(ln_store_scan(s, low, strlen(low), high, strlen(high), reverse, &sc), LN_OK);
    return sc;
}

static void check_rows(struct ln_store *s, unsigned from, unsigned to, bool reverse) {
    struct ln_scan *sc = scan_between(s, from, to, reverse);
    struct ln_overlay_row row;
    char key[48];
    for (unsigned n = from; n < to; n++) {
        unsigned i = reverse ? from + to - 1 - n : n;
        if (lengths[i] == 0)
            continue;
        assert_int_equal(ln_scan_next(sc, NULL, &row), LN_OK);
        assert_int_equal(ln_key_compare(row.key, row.klen, key, strlen(key_of(i, key))), 0);
        assert_int_equal(row.vlen, lengths[i] - 1);
        assert_true(row.vlen == 0 || row.value[row.vlen - 1] == (char)(lengths[i] % 251));
    }
    assert_int_equal(ln_scan_next(sc, NULL, &row), LN_EOF);
    ln_scan_close(sc);
}

static void check_count(struct ln_store *s, unsigned from, unsigned to) {
    struct ln_scan *sc = scan_between(s, from, to, below(2));
    uint64_t count, expected = 0;
    for (unsigned i = from; i < to; i++)
        expected += lengths[i] > 0;
    assert_int_equal(ln_scan_skip(sc, UINT64_MAX, NULL, &count), LN_OK);
    assert_int_equal(count, expected);
    ln_scan_close(sc);
}

static void write_some(struct ln_store *s, unsigned from, unsigned to) {
    unsigned deletions = below(11), longest = below(4) ? 20 : below(8) ? 1400 : 2000;
    for (unsigned i = from; i < to; i += 1 + below(2))
        write_row(s, i, below(10) < deletions ? 0 : 1 + below(longest));
}

static void any_one(struct ln_store *s) {
    static uint16_t saved[ROWS];
    unsigned from = below(ROWS - 300), to = from + below(300), dice = below(100);
    char low[48], high[48];
    if (dice < 40) {
        check_rows(s, from, to, below(2));
    } else if (dice < 60) {
        check_count(s, from, to);
    } else if (dice < 94) {
        write_some(s, from, to);
    } else if (dice < 96) {
        drop_range(s, key_of(from, low), key_of(to, high));
        memset(lengths + from, 0, (to - from) * sizeof *lengths);
    } else if (dice < 99) {
        memcpy(saved, lengths, sizeof saved);
        ln_store_begin(s);
        write_some(s, from, to);
        check_rows(s, from, to, false);
        ln_store_rollback(s);
        memcpy(lengths, saved, sizeof saved);
    } else {
        commit(s);
    }
}

static void run_mix(size_t cache) {
    struct ln_store *s = open_filled(cache);
    for (int i = getenv("LUNODE_FULL") ? 30000 : 2000; i > 0; i--) {
        any_one(s);
        assert_true(s->reader.caches.ranges.bytes <= cache / 2);
    }
    assert_true(s->reader.caches.ranges.bytes > 50000);
    check_rows(s, 0, ROWS, false);
    ln_store_close(s);
}

static void scans_agree_with_an_array_if_all_rows_fit(void **state) {
    (void)state;
    run_mix(64 << 20);
}

static void scans_agree_with_an_array_if_few_rows_fit(void **state) {
    (void)state;
    run_mix(256 << 10);
}

static void cached_rows_are_counted_by_page_across_writes_and_flushes(void **state) {
    (void)state;
    struct ln_store *s = open_filled(64 << 20);
    check_count(s, 0, ROWS);
    for (int round = 0; round < 5; round++) {
        for (int i = 0; i < ROWS / 10; i++)
            write_row(s, below(ROWS), below(2) ? 8 : 0);
        commit(s);
        uint64_t before = s->reader.visited;
        check_count(s, 0, ROWS);
        assert_in_range(s->reader.visited - before, 1, ROWS / 32);
    }
    ln_store_close(s);
}

static void rows_that_were_scanned_are_read_without_the_engine(void **state) {
    (void)state;
    struct ln_store *s = open_filled(64 << 20);
    struct ln_engine_ops without_get = *s->disk.ops;
    char key[48];
    write_row(s, 7, 0);
    commit(s);
    check_count(s, 0, 20);
    without_get.get = NULL;
    s->disk.ops = &without_get;
    assert_value(s, key_of(6, key), "\4\4\4");
    assert_value(s, key_of(7, key), NULL);
    ln_store_close(s);
}

static void pages_that_are_only_written_leave_the_cache(void **state) {
    (void)state;
    struct ln_store *s = open_filled(64 << 20);
    check_count(s, 0, ROWS);
    assert_true(s->reader.caches.ranges.bytes > ROWS);
    for (unsigned i = 0; i < 40 * ROWS; i++)
        if (s->reader.caches.ranges.bytes > 0)
            write_row(s, i % ROWS, 4);
    assert_int_equal(s->reader.caches.ranges.bytes, 0);
    ln_store_close(s);
}

static void a_drained_queue_leaves_one_page(void **state) {
    (void)state;
    struct ln_store *s = open_filled(64 << 20);
    for (unsigned i = 0; i < ROWS; i++) {
        struct ln_scan *sc = scan_between(s, 0, ROWS, false);
        struct ln_overlay_row row;
        assert_int_equal(ln_scan_next(sc, NULL, &row), LN_OK);
        ln_scan_close(sc);
        write_row(s, i, 0);
    }
    assert_in_range(s->reader.caches.ranges.bytes, 1, 4096);
    ln_store_close(s);
}

static void fresh_rows_are_cached_only_after_several_scans(void **state) {
    (void)state;
    struct ln_store_options options = LN_STORE_OPTIONS_DEFAULT;
    options.cache = 64 << 20;
    struct ln_store *s = open_with(&options, NULL);
    ln_store_fresh(s, "a", 1);
    write_row(s, 0, 4);
    for (unsigned i = 0; i < 20; i++) {
        struct ln_scan *sc = scan_between(s, 0, 1, false);
        struct ln_overlay_row row;
        assert_int_equal(ln_scan_next(sc, NULL, &row), LN_OK);
        assert_int_equal(ln_scan_next(sc, NULL, &row), LN_EOF);
        ln_scan_close(sc);
        assert_true(i > 3 || s->reader.caches.ranges.bytes == 0);
    }
    assert_true(s->reader.caches.ranges.bytes > 0);
    ln_store_close(s);
}

#define TEST(name) cmocka_unit_test_setup_teardown(name, set_up, tear_down)

int main(void) {
    const struct CMUnitTest tests[] = {
        TEST(scans_agree_with_an_array_if_all_rows_fit),
        TEST(scans_agree_with_an_array_if_few_rows_fit),
        TEST(cached_rows_are_counted_by_page_across_writes_and_flushes),
        TEST(rows_that_were_scanned_are_read_without_the_engine),
        TEST(pages_that_are_only_written_leave_the_cache),
        TEST(a_drained_queue_leaves_one_page),
        TEST(fresh_rows_are_cached_only_after_several_scans),
    };
    return cmocka_run_group_tests(tests, NULL, NULL);
}
