/* The expected bytes are spelled out, because stored data depend on them. */
#include "kv_row.h"
#include "status.h"
#include "test.h"

#include <stdlib.h>

static const char TIMED[] = "\x54\0\0\x01\x8b\xcf\xe5\x68\x01payload";
static const int64_t EXPIRY = 1700000000001;

static void a_row_ends_with_its_key(void **state) {
    (void)state;
    char row[LN_SLOT_ROW_BYTES + 3];
    struct ln_slot_kind kind = {.kind = 'm'};

    assert_int_equal(ln_row_of_key(kind, "abc", 3, row), 10);
    assert_memory_equal(row, "\x1d\xd6m\x32\xd1\x53\xff\x61\x62\x63", 10);
    assert_int_equal(ln_row_of_key(kind, NULL, 0, row), 7);
    assert_memory_equal(row, "\0\0m\x02\xcc\x5d\x05", 7);
}

static void a_head_without_an_expiry_is_one_byte(void **state) {
    (void)state;
    struct ln_row_head head = ln_row_read_head("\xa4", 1);

    assert_int_equal(head.bits, 4 | LN_ROW_IS_LARGE | LN_ROW_HAS_DEADLINES);
    assert_int_equal(head.len, 1);
    assert_true(ln_row_is_live(head, INT64_MAX));
}

static void a_key_exists_through_the_millisecond_of_its_expiry(void **state) {
    (void)state;
    struct ln_row_head head = ln_row_read_head(TIMED, sizeof TIMED - 1);

    assert_int_equal(head.bits, 4 | LN_ROW_IS_PACKED | LN_ROW_HAS_EXPIRY);
    assert_string_equal(TIMED + head.len, "payload");
    assert_true(ln_row_is_live(head, EXPIRY));
    assert_false(ln_row_is_live(head, EXPIRY + 1));
}

static void a_truncated_head_is_never_live(void **state) {
    (void)state;
    assert_false(ln_row_is_live(ln_row_read_head(NULL, 0), INT64_MIN));
    for (size_t len = 1; len <= LN_ROW_MAX_HEAD; len++) {
        char *exact = memcpy(malloc(len), TIMED, len); /* so that ASan sees a read past it */
        assert_int_equal(ln_row_is_live(ln_row_read_head(exact, len), INT64_MIN),
                         len == LN_ROW_MAX_HEAD);
        free(exact);
    }
}

static void writing_a_head_sets_or_clears_the_expiry_bit(void **state) {
    (void)state;
    char out[LN_ROW_MAX_HEAD];
    const int64_t negative = -1;

    assert_int_equal(ln_row_write_head(0x44, &EXPIRY, out), LN_ROW_MAX_HEAD);
    assert_memory_equal(out, TIMED, LN_ROW_MAX_HEAD);
    assert_int_equal(ln_row_write_head(0x54, NULL, out), 1);
    assert_int_equal(out[0], 0x44);
    assert_true(ln_row_read_head(out, ln_row_write_head(0, &negative, out)).expiry == negative);
}

static void a_member_begins_with_its_hash(void **state) {
    (void)state;
    char out[LN_HASH_BYTES + 3];
    struct ln_buffer b;
    ln_buffer_init(&b);

    assert_int_equal(ln_member_write("abc", 3, out), 0x32d153ff);
    assert_memory_equal(out, "\x32\xd1\x53\xff\x61\x62\x63", sizeof out);
    assert_int_equal(ln_member_set(&b, "abc", 3), LN_OK);
    assert_memory_equal(ln_buffer_data(&b), out, sizeof out);
    assert_int_equal(ln_member_set(&b, NULL, 0), LN_OK);
    assert_int_equal(ln_buffer_len(&b), LN_HASH_BYTES);
    assert_memory_equal(ln_buffer_data(&b), "\x02\xcc\x5d\x05", LN_HASH_BYTES);
    ln_buffer_free(&b);
}

static void pieces_are_good_only_if_they_end_at_a_boundary(void **state) {
    (void)state;
    static const char bytes[] = "\0\0\0\2xy\0\0\0\0\0\0\0\1z";
    for (size_t cut = 0; cut < sizeof bytes; cut++) {
        struct ln_pieces p = {bytes, cut, true};
        const char *piece = NULL;
        size_t len, count = 0;
        while (ln_next_piece(&p, &piece, &len))
            count++;

        assert_int_equal(count, (cut >= 6) + (cut >= 10) + (cut >= 15));
        assert_int_equal(p.good, cut == 0 || cut == 6 || cut == 10 || cut == 15);
        assert_true(count < 3 || (len == 1 && *piece == 'z'));
    }
}

static void a_length_is_big_endian_and_cannot_wrap(void **state) {
    (void)state;
    char head[LN_PIECE_HEAD];
    struct ln_pieces p = {head, sizeof head, true};
    const char *piece;
    size_t len;

    ln_piece_head(head, 0xfffffffc);
    assert_memory_equal(head, "\xff\xff\xff\xfc", sizeof head);
    assert_false(ln_next_piece(&p, &piece, &len));
    assert_false(p.good);
}

int main(void) {
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(a_row_ends_with_its_key),
        cmocka_unit_test(a_head_without_an_expiry_is_one_byte),
        cmocka_unit_test(a_key_exists_through_the_millisecond_of_its_expiry),
        cmocka_unit_test(a_truncated_head_is_never_live),
        cmocka_unit_test(writing_a_head_sets_or_clears_the_expiry_bit),
        cmocka_unit_test(a_member_begins_with_its_hash),
        cmocka_unit_test(pieces_are_good_only_if_they_end_at_a_boundary),
        cmocka_unit_test(a_length_is_big_endian_and_cannot_wrap),
    };
    return cmocka_run_group_tests(tests, NULL, NULL);
}
