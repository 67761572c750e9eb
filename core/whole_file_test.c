#include "whole_file.h"

#include "status.h"
#include "test_dir.h"

#include <errno.h>
#include <sys/stat.h>

static char dir[64];

static int make_dir(void **state) {
    (void)state;
    test_dir_make(dir);
    return 0;
}

static int remove_dir(void **state) {
    (void)state;
    test_dir_remove(dir);
    return 0;
}

static const char *path_of(const char *name) {
    static char path[256];
    snprintf(path, sizeof path, "%s/%s", dir, name);
    return path;
}

static void what_is_written_can_be_read(void **state) {
    (void)state;
    struct ln_buffer text;
    ln_buffer_init(&text);
    assert_int_equal(ln_whole_file_write(path_of("a"), "one", 3, 0600), LN_OK);
    assert_int_equal(ln_whole_file_write(path_of("a"), "two\0", 4, 0640), LN_OK);
    assert_int_equal(ln_whole_file_read(path_of("a"), 4, &text), LN_OK);
    assert_int_equal(ln_buffer_len(&text), 4);
    assert_memory_equal(ln_buffer_data(&text), "two\0", 4);
    struct stat st;
    assert_int_equal(stat(path_of("a"), &st), 0);
    assert_int_equal(st.st_mode & 0777, 0640);
    assert_int_equal(ln_whole_file_read(path_of("a"), 3, &text), -EMSGSIZE);
    assert_int_equal(ln_buffer_len(&text), 4);
    ln_buffer_free(&text);
}

static void what_has_no_end_is_refused(void **state) {
    (void)state;
    struct ln_buffer text;
    ln_buffer_init(&text);
    assert_int_equal(mkfifo(path_of("pipe"), 0600), 0);
    assert_int_equal(ln_whole_file_read(path_of("pipe"), 9, &text), -EINVAL);
    assert_int_equal(ln_whole_file_read("/dev/zero", 9, &text), -EINVAL);
    assert_int_equal(ln_whole_file_read(dir, 9, &text), -EISDIR);
    assert_int_equal(ln_whole_file_read(path_of("none"), 9, &text), -ENOENT);
    assert_int_equal(ln_whole_file_read("/proc/self/status", 1 << 20, &text), LN_OK);
    assert_true(ln_buffer_len(&text) > 0);
    ln_buffer_free(&text);
}

static void a_write_that_fails_leaves_nothing_behind(void **state) {
    (void)state;
    assert_int_equal(ln_whole_file_write(path_of("none/a"), "x", 1, 0600), -ENOENT);
    assert_int_equal(mkdir(path_of("full"), 0700), 0);
    test_dir_write(dir, "full/a", "x");
    assert_int_equal(ln_whole_file_write(path_of("full"), "x", 1, 0600), -EISDIR);
    assert_int_equal(unlink(path_of("full/a")), 0);
    assert_int_equal(rmdir(path_of("full")), 0);
    assert_int_equal(rmdir(dir), 0); /* so there is no temporary file in it */
    assert_int_equal(mkdir(dir, 0700), 0);
}

static void a_new_file_gets_the_umask_and_an_old_one_keeps_its_owner(void **state) {
    (void)state;
    struct stat st;
    mode_t before = umask(027);
    assert_int_equal(ln_whole_file_write(path_of("a"), "x", 1, LN_WHOLE_FILE_KEEP_MODE), LN_OK);
    (void)umask(before);
    uid_t owner = geteuid() == 0 ? 1 : geteuid(); /* only root can give a file away */
    assert_int_equal(chown(path_of("a"), owner, (gid_t)-1), 0);
    assert_int_equal(ln_whole_file_write(path_of("a"), "y", 1, LN_WHOLE_FILE_KEEP_MODE), LN_OK);
    assert_int_equal(stat(path_of("a"), &st), 0);
    assert_int_equal(st.st_mode & 0777, 0640);
    assert_int_equal(st.st_uid, owner);
}

int main(void) {
#define TEST(f) cmocka_unit_test_setup_teardown(f, make_dir, remove_dir)
    const struct CMUnitTest tests[] = {
        TEST(what_is_written_can_be_read),
        TEST(what_has_no_end_is_refused),
        TEST(a_write_that_fails_leaves_nothing_behind),
        TEST(a_new_file_gets_the_umask_and_an_old_one_keeps_its_owner),
    };
    return cmocka_run_group_tests(tests, NULL, NULL);
}
