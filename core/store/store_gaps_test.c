/* Scans and walks jump over deleted rows. The tests count rows and seeks; store_model_test.c checks
 * that the results are right. */
#include "store_test.h"

enum { ROWS = 20000, REPEATS = 20 };

static const char *key_of(int i) {
    static char key[16];
    (void)snprintf(key, sizeof key, "k%06d", i);
    return key;
}

/* Rows 0 to ROWS + 1, of which all but the first and the last are deleted. */
static struct ln_store *open_with_gap(const struct ln_engine_ops *ops) {
    struct ln_store *s = open_with(NULL, ops);
    for (int i = 0; i <= ROWS + 1; i++)
        put(s, key_of(i), "v");
    commit(s);
    for (int i = 1; i <= ROWS; i++)
        drop(s, key_of(i));
    ln_store_begin(s);
    return s;
}

static void scan_both_ways(struct ln_store *s) {
    assert_rows(s, "k", "l", "k000000=v k020001=v");
    assert_rows_back(s, "k", "l", "k020001=v k000000=v");
    assert_rows(s, "k000500", "k001000", "");
    assert_rows_back(s, "k000000", "k010000", "k000000=v");
}

static int ignore_row(void *arg, const struct ln_overlay_row *row) {
    (void)arg, (void)row;
    return LN_OK;
}

static void scans_and_walks_step_over_each_tombstone_of_an_overlay_once(void **state) {
    (void)state;
    struct ln_store *s = open_with_gap(NULL);
    struct ln_walk walk = {.from = "k", .from_len = 1, .to = "l", .to_len = 1, .row = ignore_row};
    for (int i = 0; i < REPEATS; i++) {
        walk.reverse = i % 2;
        assert_int_equal(ln_store_walk(s, &walk), LN_OK);
        scan_both_ways(s);
    }
    assert_in_range(s->reader.skipped, ROWS, ROWS + 1000 + REPEATS * 100);
    ln_store_close(s);
}

static void the_first_scan_after_many_deletions_steps_over_few_of_them(void **state) {
    (void)state;
    for (int descending = 0; descending < 2; descending++) {
        struct ln_store *s = open_store();
        for (int i = 1; i <= ROWS; i++)
            put(s, key_of(i), "v");
        commit(s);
        for (int i = 1; i <= ROWS; i++)
            drop(s, key_of(descending ? ROWS + 1 - i : i));
        uint64_t before = s->reader.skipped;
        assert_rows(s, "", NULL, "");
        assert_in_range(s->reader.skipped - before, 0, 500);
        ln_store_close(s);
    }
}

static void a_gap_gives_way_to_writes_and_rollbacks(void **state) {
    (void)state;
    struct ln_store *s = open_with_gap(NULL);
    drop(s, key_of(0));
    drop_range(s, "k020001", NULL);
    assert_rows(s, "", NULL, "");
    ln_store_rollback(s);
    put(s, key_of(7), "new");
    assert_rows(s, "", NULL, "k000000=v k000007=new k020001=v");
    assert_in_range(s->reader.skipped, ROWS, ROWS + 1000);
    ln_store_close(s);
}

/* ---- LevelDB, with a count of the moves that cross its tombstones */

static struct ln_engine_ops counting;
static int crossings;
static const char FIRST[] = "k000000", LAST[] = "k020001";

static bool is_at(struct ln_engine_iter *iter, const char *key) {
    struct ln_overlay_row row;
    return counting.iter_row(iter, NULL, &row) == LN_OK &&
           ln_key_compare(row.key, row.klen, key, 7) == 0;
}

static void count_seek(const void *key, size_t klen) {
    crossings += ln_key_compare(key, klen, FIRST, 7) > 0 && ln_key_compare(key, klen, LAST, 7) <= 0;
}

static void counting_seek(struct ln_engine_iter *iter, const void *key, size_t klen) {
    if (ln_key_compare(key, klen, LAST, 7) != 0)
        count_seek(key, klen);
    ln_engine_leveldb.iter_seek(iter, key, klen);
}

static void counting_seek_before(struct ln_engine_iter *iter, const void *key, size_t klen) {
    count_seek(key, klen);
    ln_engine_leveldb.iter_seek_before(iter, key, klen);
}

static void counting_next(struct ln_engine_iter *iter) {
    crossings += is_at(iter, FIRST);
    ln_engine_leveldb.iter_next(iter);
}

static void counting_prev(struct ln_engine_iter *iter) {
    crossings += is_at(iter, LAST);
    ln_engine_leveldb.iter_prev(iter);
}

static struct ln_engine_iter *counting_open(struct ln_engine *engine,
                                            struct ln_engine_snapshot *snapshot) {
    struct ln_engine_iter *iter = ln_engine_leveldb.iter_open(engine, snapshot);
    iter->ops = &counting;
    return iter;
}

/* The store notices a crossing by its time. A busy machine only makes that longer. */
static void only_the_first_scan_crosses_the_tombstones_of_the_engine(void **state) {
    (void)state;
    counting = ln_engine_leveldb;
    counting.iter_open = counting_open;
    counting.iter_seek = counting_seek;
    counting.iter_seek_before = counting_seek_before;
    counting.iter_next = counting_next;
    counting.iter_prev = counting_prev;
    struct ln_store *s = open_with_gap(&counting);
    commit(s);
    ln_store_close(s); /* it forgets the gaps that the deletions have found */
    s = open_with(NULL, &counting);
    crossings = 0;
    scan_both_ways(s);
    assert_in_range(crossings, 1, 2);
    crossings = 0;
    for (int i = 0; i < REPEATS; i++)
        scan_both_ways(s);
    put(s, key_of(7), "new"); /* the engine still has only tombstones around it */
    assert_rows(s, "k000001", "l", "k000007=new k020001=v");
    assert_rows_back(s, "k", "k010000", "k000007=new k000000=v");
    assert_int_equal(crossings, 0);
    commit(s);
    assert_rows(s, "k000001", "l", "k000007=new k020001=v");
    ln_store_close(s);
}

static void gaps_are_bounded_and_those_in_use_stay(void **state) {
    (void)state;
    struct ln_gaps gaps = {0};
    ln_gaps_add(&gaps, &(struct ln_range){.from = "a", .from_len = 1, .to = "b", .to_len = 1}, 1);
    ln_gaps_add(&gaps, &(struct ln_range){.from = "k", .from_len = 1}, (uint64_t)3 * LN_GAPS_MAX);
    for (int i = 0; i < 3 * LN_GAPS_MAX; i++) {
        ln_gaps_remove_key(&gaps, key_of(i), 7);
        assert_non_null(ln_gaps_find(&gaps, "a", 1, false));
        assert_true(gaps.count <= LN_GAPS_MAX);
    }
    ln_gaps_clear(&gaps);
}

#define TEST(name) cmocka_unit_test_setup_teardown(name, set_up, tear_down)

int main(void) {
    const struct CMUnitTest tests[] = {
        TEST(scans_and_walks_step_over_each_tombstone_of_an_overlay_once),
        TEST(the_first_scan_after_many_deletions_steps_over_few_of_them),
        TEST(a_gap_gives_way_to_writes_and_rollbacks),
        TEST(only_the_first_scan_crosses_the_tombstones_of_the_engine),
        TEST(gaps_are_bounded_and_those_in_use_stay),
    };
    return cmocka_run_group_tests(tests, NULL, NULL);
}
