#include "fiber.h"
#include "status.h"
#include "test.h"

#include <signal.h>

struct work {
    struct ln_fiber *fiber;
    int starts, steps;
    bool blocked;
};

static void descend(struct work *w, int depth) { /* NOLINT(misc-no-recursion) */
    if (depth > 0)
        descend(w, depth - 1);
    w->steps++;
    ln_fiber_suspend(w->fiber);
}

static void run(void *arg) {
    struct work *w = arg;
    sigset_t mask;
    w->starts++;
    descend(w, 2);
    sigprocmask(SIG_BLOCK, NULL, &mask);
    w->blocked = sigismember(&mask, SIGUSR1) == 1;
}

static void continues_where_it_was_suspended_and_starts_again(void **state) {
    struct work w = {0};
    (void)state;
    assert_int_equal(ln_fiber_open(&w.fiber, run, &w), LN_OK);
    for (int round = 1; round <= 2; round++) {
        for (int step = 1; step <= 3; step++) {
            assert_false(ln_fiber_resume(w.fiber));
            assert_int_equal(w.steps, 3 * (round - 1) + step);
        }
        assert_true(ln_fiber_resume(w.fiber));
        assert_int_equal(w.starts, round);
    }
    assert_false(ln_fiber_resume(w.fiber));
    ln_fiber_close(w.fiber); /* while it is suspended */
}

static void keeps_a_signal_blocked_that_was_blocked_meanwhile(void **state) {
    struct work w = {0};
    sigset_t set, before;
    (void)state;
    assert_int_equal(ln_fiber_open(&w.fiber, run, &w), LN_OK);
    assert_false(ln_fiber_resume(w.fiber));
    sigemptyset(&set);
    sigaddset(&set, SIGUSR1);
    sigprocmask(SIG_BLOCK, &set, &before);
    while (!ln_fiber_resume(w.fiber))
        ;
    sigprocmask(SIG_SETMASK, &before, NULL);
    assert_true(w.blocked);
    ln_fiber_close(w.fiber);
}

int main(void) {
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(continues_where_it_was_suspended_and_starts_again),
        cmocka_unit_test(keeps_a_signal_blocked_that_was_blocked_meanwhile),
    };
    return cmocka_run_group_tests(tests, NULL, NULL);
}
