/* The inside of a loop, for loop.c and its parts: loop_timer.c, loop_async.c, loop_signal.c. */
#ifndef LUNODE_LOOP_IMPL_H
#define LUNODE_LOOP_IMPL_H

#include "loop.h"
#include "system.h"

#include <pthread.h>
#include <signal.h>

struct slot {
    struct ln_io *io; /* NULL: free */
    uint32_t generation;
    uint32_t next_free;
};

struct ln_loop {
    int epfd; /* of a simulated loop: its process */
    int64_t now;
    int64_t turn; /* when the callbacks that run now began to */
    int64_t woke; /* when its last sleep ended, within ln_loop_run; else 0 */
    struct ln_loop_times times;
    size_t active;  /* timers, ios and held work that keep the loop alive */
    int background; /* those of them that do not: see ln_loop_add_background */
    bool stopping;
    bool inside; /* an iteration is under way */
    bool ran;    /* it has run a timer or a deferred call */

    struct ln_timer **heap; /* from 1 */
    size_t timers, heap_cap;
    uint64_t timer_order;

    struct slot *slots; /* from 1 */
    uint32_t slot_count, slot_cap, free_slot;

    struct ln_job deferred, deliver, flush, after_flush, closing, last; /* list heads */
    struct ln_hook hooks, last_hooks;                                   /* list heads */
    struct ln_hook *next_hook;                                          /* next hook to be called */

    struct ln_io async_io;
    struct ln_async asyncs; /* list head */
    struct ln_async *next_async;
    bool woken; /* in this iteration, by a thread */

    struct ln_async signal_async; /* active while any signal is watched */
    struct ln_signal signals;     /* list head */
    struct ln_signal *next_signal;
    struct sigaction former_actions[NSIG];
    bool was_blocked[NSIG];

    char *space;
    size_t space_taken; /* by the jobs in deliver */
};

int64_t ln_loop_clock(const struct ln_loop *loop);

static inline bool ln_loop_is_simulated(const struct ln_loop *loop) {
    return ln_is_simulated(loop->epfd);
}

/* Nobody runs a simulated loop until the simulator knows that it has work. */
static inline void ln_loop_changed(const struct ln_loop *loop) {
    if (!loop->inside && ln_loop_is_simulated(loop))
        ln_simulated->wake(loop->epfd);
}

static inline void ln_loop_note(struct ln_loop_spans *spans, int64_t nanoseconds) {
    int i = 0;
    for (int64_t most = 100000; i < LN_LOOP_SPANS - 1 && nanoseconds > most; most *= 10)
        i++;
    spans->count[i]++;
    spans->sum += nanoseconds;
}

/* The phases of an iteration that are not in loop.c. */
/* Whether any was due. */
bool ln_loop_run_timers(struct ln_loop *loop);
/* When a sleeping loop must wake for its timers. */
int64_t ln_loop_timers_due(const struct ln_loop *loop);
void ln_loop_run_asyncs(struct ln_loop *loop);

#endif
