/* That a table which cannot be read is an error is tested with the engine. Here: what is no table.
 */
#include "table_fault.h"
#include "test_dir.h"

#include <fcntl.h>
#include <signal.h>
#include <sys/mman.h>
#include <sys/wait.h>

static void read_what_is_gone(const char *path, int errors) {
    struct sigaction none = {.sa_handler = SIG_DFL};
    int fd = open(path, O_RDWR | O_CREAT, 0600);
    char *bytes = ftruncate(fd, 4096) == 0 ? mmap(NULL, 4096, PROT_READ, MAP_SHARED, fd, 0) : NULL;
    sigaction(SIGBUS, &none, NULL);
    dup2(errors, STDERR_FILENO);
    ln_table_fault_watch();
    if (ftruncate(fd, 0) != 0)
        _exit(1);
    _exit(*(volatile char *)bytes ? 2 : 3);
}

static void any_other_file_ends_the_process_with_a_line(void **state) {
    char dir[64], path[96], text[512] = {0};
    int errors[2], status;
    (void)state;
    test_dir_make(dir);
    snprintf(path, sizeof path, "%s/some.map", dir);
    assert_int_equal(pipe(errors), 0);
    pid_t pid = fork();
    if (pid == 0)
        read_what_is_gone(path, errors[1]);
    assert_int_equal(waitpid(pid, &status, 0), pid);
    close(errors[1]);
    assert_true(WIFSIGNALED(status) && WTERMSIG(status) == SIGBUS);
    assert_true(read(errors[0], text, sizeof text - 1) > 0);
    close(errors[0]);
    assert_non_null(strstr(text, "cannot be read: "));
    assert_non_null(strstr(text, path));
    test_dir_remove(dir);
}

int main(void) {
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(any_other_file_ends_the_process_with_a_line),
    };
    return cmocka_run_group_tests(tests, NULL, NULL);
}
