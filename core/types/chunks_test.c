#include "chunks.h"

#include "store_test.h"
#include "test.h"

#include <stdlib.h>

/* A list beside an array of its elements: each is a letter, so many times. */
enum { MOST = 1500 };

struct model {
    struct ln_store *store;
    struct ln_chunks_list list;
    struct element {
        char letter;
        size_t len;
    } elements[MOST];
};

static struct ln_chunks chunks;
static char bytes[10000];

static struct ln_chunks *begin(const struct model *m) {
    ln_chunks_begin(&chunks, m->store, "list", 4);
    return &chunks;
}

static const char *text_of(struct element e) {
    memset(bytes, e.letter, e.len);
    return bytes;
}

static struct element draw(unsigned *seed) {
    static const size_t most[] = {2, 20, 20, 20, 200, 1000, 9000};
    size_t len = (size_t)rand_r(seed) % most[(size_t)rand_r(seed) % 7];
    return (struct element){(char)('a' + rand_r(seed) % 26), len};
}

static void insert_at(struct model *m, size_t at, struct element e) {
    memmove(m->elements + at + 1, m->elements + at, (m->list.count++ - at) * sizeof e);
    m->elements[at] = e;
}

static void remove_at(struct model *m, size_t at, size_t count) {
    m->list.count -= count;
    memmove(m->elements + at, m->elements + at + count, (m->list.count - at) * sizeof *m->elements);
}

static int is_next(void *arg, uint64_t number, const struct ln_packed_piece *element) {
    const struct model *m = arg;
    struct element e = m->elements[number - m->list.first];
    assert_int_equal(element->len, e.len);
    assert_memory_equal(element->data, text_of(e), e.len);
    return LN_OK;
}

static void check(struct model *m) {
    const struct ln_chunks_list *l = &m->list;
    assert_int_equal(ln_chunks_walk(begin(m), l->first, l->count, false, is_next, m), LN_OK);
    assert_int_equal(ln_chunks_walk(begin(m), l->first + l->count - 1, l->count, true, is_next, m),
                     LN_OK);
}

static void push(struct model *m, unsigned *seed) {
    bool left = rand_r(seed) % 2;
    struct ln_chunks *c = begin(m);
    for (int i = rand_r(seed) % 40; i >= 0 && m->list.count < MOST; i--) {
        struct element e = draw(seed);
        uint64_t number = left ? --m->list.first : m->list.first + m->list.count;
        assert_int_equal(ln_chunks_push(c, number, text_of(e), e.len), LN_OK);
        insert_at(m, left ? 0 : m->list.count, e);
    }
    assert_int_equal(ln_chunks_end(c), LN_OK);
}

static void take(struct model *m, unsigned *seed) {
    bool left = rand_r(seed) % 2;
    struct ln_packed_piece element;
    if (m->list.count == 0)
        return;
    uint64_t number = left ? m->list.first : m->list.first + m->list.count - 1;
    assert_int_equal(ln_chunks_take(begin(m), number, &element), LN_OK);
    (void)is_next(m, number, &element);
    assert_int_equal(ln_chunks_end(&chunks), LN_OK);
    remove_at(m, left ? 0 : m->list.count - 1, 1);
    m->list.first += left;
}

static void trim(struct model *m, unsigned *seed) {
    size_t count = (size_t)rand_r(seed) % (m->list.count / 8 + 1);
    bool left = rand_r(seed) % 2;
    size_t at = left ? 0 : m->list.count - count;
    assert_int_equal(ln_chunks_delete(begin(m), m->list.first + at, count), LN_OK);
    remove_at(m, at, count);
    m->list.first += left ? count : 0;
}

static void insert(struct model *m, unsigned *seed) {
    size_t at = (size_t)rand_r(seed) % (m->list.count + 1);
    struct element e = draw(seed);
    struct ln_chunks_list list = m->list;
    if (m->list.count == MOST)
        return;
    assert_int_equal(ln_chunks_insert(begin(m), &list, at, text_of(e), e.len), LN_OK);
    insert_at(m, at, e);
    m->list = list;
}

static void set(struct model *m, unsigned *seed) {
    if (m->list.count == 0)
        return;
    size_t at = (size_t)rand_r(seed) % m->list.count;
    struct element e = m->elements[at] = draw(seed);
    assert_int_equal(ln_chunks_set(begin(m), m->list.first + at, text_of(e), e.len), LN_OK);
}

static void remove_some(struct model *m, unsigned *seed) {
    uint64_t positions[MOST];
    size_t count = 0;
    int odds = 1 + rand_r(seed) % 300;
    struct ln_chunks_list list = m->list;
    for (size_t i = 0; i < m->list.count; i++)
        if (rand_r(seed) % odds == 0)
            positions[count++] = i;
    assert_int_equal(ln_chunks_remove(begin(m), &list, positions, count), LN_OK);
    for (size_t i = count; i-- > 0;)
        remove_at(m, positions[i], 1);
    assert_int_equal(m->list.count, list.count);
    m->list = list;
}

static void keeps_what_an_array_keeps(void **state) {
    (void)state;
    static void (*const steps[])(struct model *, unsigned *) = {
        push, push, push, take, take, trim, insert, insert, insert, set, remove_some};
    static const uint64_t firsts[] = {LN_CHUNKS_WIDE, LN_CHUNKS_NARROW};
    for (unsigned round = 0; round < 4; round++) {
        static struct model m;
        unsigned seed = round;
        m = (struct model){.store = open_store(), .list = {firsts[round % 2], 0}};
        for (int i = 0; i < 300; i++) {
            steps[(size_t)rand_r(&seed) % (sizeof steps / sizeof *steps)](&m, &seed);
            check(&m);
            if (i % 100 == 50)
                commit(m.store);
        }
        assert_int_equal(ln_chunks_delete(begin(&m), m.list.first, m.list.count), LN_OK);
        assert_rows(m.store, "", NULL, "");
        commit(m.store);
        ln_store_close(m.store);
        assert_int_equal(ln_loop_run(loop), LN_OK);
    }
    ln_value_release(&chunks.value);
}

static void takes_few_rows(void **state) {
    (void)state;
    struct ln_store *s = open_store();
    struct ln_packed_piece element;
    ln_chunks_begin(&chunks, s, "p", 1);
    for (uint64_t i = 0; i < 1280; i++)
        assert_int_equal(ln_chunks_push(&chunks, LN_CHUNKS_WIDE + i, "x", 1), LN_OK);
    assert_int_equal(ln_chunks_end(&chunks), LN_OK);
    assert_int_equal(ln_store_pending(s), 10);
    assert_int_equal(ln_chunks_get(&chunks, LN_CHUNKS_WIDE + 1279, &element), LN_OK);
    assert_int_equal(ln_chunks_get(&chunks, LN_CHUNKS_WIDE + 1280, &element), -ENOENT);
    ln_store_close(s);
    assert_int_equal(ln_loop_run(loop), LN_OK);
}

int main(void) {
    const struct CMUnitTest tests[] = {
        cmocka_unit_test_setup_teardown(keeps_what_an_array_keeps, set_up, tear_down),
        cmocka_unit_test_setup_teardown(takes_few_rows, set_up, tear_down),
    };
    return cmocka_run_group_tests(tests, NULL, NULL);
}
