/* The cost of an operation follows the live rows, and not the rows that were deleted before it.
 * Each use of a store is compared with itself, at ten times the history.
 *
 * LevelDB does not report the deleted and overwritten rows that its iterators pass. So the test
 * counts the writes to each key, and charges each move with the writes that lie in its way. */
#include "clock.h"
#include "gap_iter.h"
#include "store_test.h"

#include <stdatomic.h>

enum {
    KEY_BYTES = 5,
    KEYS = 1 << 16,
    SPACING = 4, /* keys that share an id, as the rows under one prefix do */
    IDS = KEYS / SPACING,
    RESIDENTS = 5, /* rows that are live between two batches */
    EARLY = 120,   /* operations */
    LATE = 10 * EARLY,
    FLUSH_INTERVAL = 120, /* entries */
    FIXED_COST = 64,      /* the rest of an operation takes longer than so many steps */
};

struct key {
    char text[KEY_BYTES + 1];
};

static struct key key_of(int number) {
    struct key key;
    (void)snprintf(key.text, sizeof key.text, "%05x", (unsigned)number & 0xfffff);
    return key;
}

/* The number of the first key that is not before this one. */
static int number_of(const char *key, size_t klen) {
    struct key digits = {{0}};
    if (klen > 0 && key[0] == (char)0xff)
        return KEYS;
    memcpy(digits.text, key, klen < KEY_BYTES ? klen : KEY_BYTES);
    return (int)strtol(digits.text, NULL, 16) + (klen > KEY_BYTES);
}

/* ---- LevelDB, with a count of its steps. The flush thread uses it too */

static struct ln_engine_ops counting;
static atomic_long writes[KEYS + 1]; /* a Fenwick tree, by key */
static atomic_long steps;
static int64_t step_time; /* nanoseconds that are added to each step */

static void count_write(const char *key, size_t klen) {
    for (int i = number_of(key, klen) + 1; i <= KEYS; i += i & -i)
        writes[i]++;
}

static long writes_before(int number) {
    long sum = 0;
    for (int i = number < KEYS ? number : KEYS; i > 0; i -= i & -i)
        sum += writes[i];
    return sum;
}

static void count_move(int from, int to) {
    long passed = labs(writes_before(to) - writes_before(from));
    int64_t end = ln_clock_nanoseconds(CLOCK_MONOTONIC) + passed * step_time;
    while (ln_clock_nanoseconds(CLOCK_MONOTONIC) < end)
        continue;
    steps += 1 + passed;
}

static int position(struct ln_engine_iter *iter, int at_end) {
    struct ln_overlay_row row;
    int rc = ln_engine_leveldb.iter_row(iter, NULL, &row);
    return rc == LN_OK ? number_of(row.key, row.klen) : at_end;
}

static void counting_put(struct ln_engine *engine, const void *key, size_t klen, const void *value,
                         size_t vlen) {
    count_write(key, klen);
    ln_engine_leveldb.put(engine, key, klen, value, vlen);
}

static void counting_remove(struct ln_engine *engine, const void *key, size_t klen) {
    count_write(key, klen);
    ln_engine_leveldb.remove(engine, key, klen);
}

static void counting_seek(struct ln_engine_iter *iter, const void *key, size_t klen) {
    ln_engine_leveldb.iter_seek(iter, key, klen);
    count_move(number_of(key, klen), position(iter, KEYS));
}

static void counting_seek_before(struct ln_engine_iter *iter, const void *key, size_t klen) {
    counting_seek(iter, key, klen);
    int next = position(iter, KEYS);
    ln_engine_leveldb.iter_seek_before(iter, key, klen);
    count_move(next, position(iter, 0));
}

static void counting_next(struct ln_engine_iter *iter) {
    int from = position(iter, KEYS);
    ln_engine_leveldb.iter_next(iter);
    count_move(from, position(iter, KEYS));
}

static void counting_prev(struct ln_engine_iter *iter) {
    int from = position(iter, 0);
    ln_engine_leveldb.iter_prev(iter);
    count_move(from, position(iter, 0));
}

static void counting_last(struct ln_engine_iter *iter) {
    ln_engine_leveldb.iter_last(iter);
    count_move(KEYS, position(iter, 0));
}

static struct ln_engine_iter *counting_iter_open(struct ln_engine *engine,
                                                 struct ln_engine_snapshot *snapshot) {
    struct ln_engine_iter *iter = ln_engine_leveldb.iter_open(engine, snapshot);
    iter->ops = &counting;
    return iter;
}

static int counting_open(const char *dir, const struct ln_engine_options *options,
                         struct ln_detail *detail, struct ln_engine **out) {
    int rc = ln_engine_leveldb.open(dir, options, detail, out);
    if (rc == LN_OK)
        (*out)->ops = &counting;
    return rc;
}

static struct ln_store *open_counting(void) {
    counting = ln_engine_leveldb;
    counting.open = counting_open;
    counting.put = counting_put;
    counting.remove = counting_remove;
    counting.iter_open = counting_iter_open;
    counting.iter_seek = counting_seek;
    counting.iter_seek_before = counting_seek_before;
    counting.iter_last = counting_last;
    counting.iter_next = counting_next;
    counting.iter_prev = counting_prev;
    for (int i = 0; i <= KEYS; i++)
        writes[i] = 0;
    return open_with(NULL, &counting);
}

/* ---- the uses */

enum ids { RISING, FALLING, RANDOM, REUSED, ID_KINDS };

/* Rows are written one by one, and are found and deleted in batches. Rising ids make a queue, or in
 * reverse a stack. Random ids make an outbox. */
struct use {
    enum ids ids;
    bool is_reverse;
    bool is_by_prefix; /* each row is found by its id; else the first rows of the store are taken */
    bool is_by_range;  /* rows are deleted with delete_range */
    bool is_large;     /* the range cache cannot hold the rows */
    bool is_logged;    /* entries and flushes; else commits */
    bool keeps_rows;   /* rows are only listed, and then overwritten */
    int batch;
};

struct run {
    struct use use;
    struct ln_store *store;
    struct ln_store_flush flush;
    uint64_t index;
    int operations;
};

static const char LARGE[LN_RANGE_MAX_ROW + 1] = {[0 ... LN_RANGE_MAX_ROW - 1] = 'v'};

static bool is_flushed;

static void on_flushed(struct ln_store_flush *flush, int status, const struct ln_detail *detail,
                       uint64_t index) {
    (void)flush, (void)detail, (void)index;
    assert_int_equal(status, LN_OK);
    is_flushed = true;
}

static void end_entry(struct run *run) {
    if (!run->use.is_logged) {
        commit(run->store);
        return;
    }
    assert_int_equal(ln_store_advance(run->store, ++run->index), LN_OK);
    if (run->index % FLUSH_INTERVAL != 0)
        return;
    is_flushed = false;
    run->flush.fn = on_flushed;
    assert_int_equal(ln_store_flush(run->store, &run->flush, NULL), LN_OK);
    WAIT(is_flushed);
}

/* The first key of the row that an operation writes. */
static int first_key(const struct use *use, int operation) {
    switch (use->ids) {
    case RISING:
        return operation * SPACING;
    case FALLING:
        return (IDS - 1 - operation) * SPACING;
    case RANDOM:
        return operation * 10127 % IDS * SPACING;
    default:
        return operation % (use->batch + RESIDENTS) * SPACING;
    }
}

/* Finds and deletes up to `most` rows of a range. */
static void take(struct run *run, int from, int to, int most) {
    const struct use *use = &run->use;
    struct ln_scan *rows = NULL;
    struct ln_overlay_row row;
    int last = -1;
    int rc = ln_store_scan(run->store, key_of(from).text, KEY_BYTES, key_of(to).text, KEY_BYTES,
                           use->is_reverse, &rows);
    assert_int_equal(rc, LN_OK);
    for (int i = 0; i < most && ln_scan_next(rows, NULL, &row) == LN_OK; i++) {
        last = number_of(row.key, row.klen);
        if (!use->is_by_range && !use->keeps_rows)
            drop(run->store, key_of(last).text);
    }
    ln_scan_close(rows);
    if (!use->is_by_range || last < 0)
        return;
    if (use->is_reverse)
        drop_range(run->store, key_of(last).text, key_of(to).text);
    else
        drop_range(run->store, key_of(from).text, key_of(last + 1).text);
}

static void operate(struct run *run) {
    const struct use *use = &run->use;
    put(run->store, key_of(first_key(use, run->operations++) + 1).text,
        use->is_large ? LARGE : "v");
    end_entry(run);
    int taken = run->operations - RESIDENTS;
    if (taken <= 0 || taken % use->batch != 0)
        return;
    if (!use->is_by_prefix)
        take(run, 0, KEYS, use->keeps_rows ? KEYS : use->batch);
    for (int i = taken - use->batch; use->is_by_prefix && i < taken; i++)
        take(run, first_key(use, i), first_key(use, i) + SPACING, SPACING);
    end_entry(run);
}

/* The steps of an operation, in the engine and in the layers, on average up to operation `last`. */
static long cost_until(struct run *run, int last) {
    long before = steps + (long)run->store->reader.skipped;
    int count = last - run->operations;
    while (run->operations < last)
        operate(run);
    return (steps + (long)run->store->reader.skipped - before) / count;
}

static bool keeps_its_cost(struct use use) {
    static const char *const IDS_NAMES[] = {"rising", "falling", "random", "reused"};
    struct run run = {.use = use, .store = open_counting()};
    long early = cost_until(&run, EARLY);
    long late = cost_until(&run, LATE);
    ln_store_close(run.store);
    test_dir_remove(path);
    test_dir_make(path);
    if (late + FIXED_COST <= 2 * (early + FIXED_COST))
        return true;
    print_error("%ld steps, then %ld: %s ids, reverse %d, by prefix %d, by range %d, large %d, "
                "logged %d, batch %d\n",
                early, late, IDS_NAMES[use.ids], use.is_reverse, use.is_by_prefix, use.is_by_range,
                use.is_large, use.is_logged, use.batch);
    return false;
}

static void ten_times_the_history_at_most_doubles_the_steps_of_an_operation(void **state) {
    (void)state;
    int failures = 0;
    ln_gap_iter_slow_move = 0; /* the store notices tombstones by time, and these are too few */
    for (int bits = 0; bits < 64 * ID_KINDS; bits++) {
        struct use use = {.is_reverse = bits & 1,
                          .is_by_prefix = bits & 2,
                          .is_by_range = bits & 4,
                          .is_large = bits & 8,
                          .is_logged = bits & 16,
                          .batch = bits & 32 ? 10 : 1,
                          .ids = (enum ids)(bits / 64)};
        failures += !keeps_its_cost(use);
    }
    assert_int_equal(failures, 0);
}

/* For tests in which a move that passes few rows must not count as slow. */
static void slow_down_steps(void) {
    step_time = 20000;
    ln_gap_iter_slow_move = 10 * step_time;
}

static void scans_do_not_pass_the_older_versions_of_overwritten_rows(void **state) {
    (void)state;
    struct use use = {.ids = REUSED, .is_large = true, .keeps_rows = true, .batch = 1};
    slow_down_steps();
    assert_true(keeps_its_cost(use));
    use.is_reverse = true;
    assert_true(keeps_its_cost(use));
}

/* The rows are too large for the range cache, and too many for the store to know the gaps between
 * all of them. */
static void a_listing_passes_only_the_rows_that_were_deleted_since_the_last_one(void **state) {
    (void)state;
    enum { LIVE = 100, ROUNDS = 30 };
    struct run run = {.use = {.keeps_rows = true}, .store = open_counting()};
    long first = 0, last = 0;
    slow_down_steps();
    for (int id = 0; id < LIVE * ROUNDS; id++) {
        put(run.store, key_of(id * SPACING + 1).text, LARGE);
        if (id >= LIVE)
            drop_range(run.store, key_of((id - LIVE) * SPACING).text,
                       key_of((id - LIVE) * SPACING + 2).text);
        if (id % LIVE != 0)
            continue;
        commit(run.store);
        long before = steps;
        take(&run, 0, KEYS, KEYS);
        last = steps - before;
        if (id == LIVE * ROUNDS / 10)
            first = last;
    }
    assert_in_range(last, 1, 2 * first);
    ln_store_close(run.store);
}

#define TEST(name) cmocka_unit_test_setup_teardown(name, set_up, tear_down)

int main(void) {
    const struct CMUnitTest tests[] = {
        TEST(ten_times_the_history_at_most_doubles_the_steps_of_an_operation),
        TEST(scans_do_not_pass_the_older_versions_of_overwritten_rows),
        TEST(a_listing_passes_only_the_rows_that_were_deleted_since_the_last_one),
    };
    return cmocka_run_group_tests(tests, NULL, NULL);
}
