/* Signals: a handler notes what has come and posts an async of the loop's. */
#include "loop_impl.h"

#include <errno.h>

/* What handlers read and write. */
static struct {
    _Atomic(struct ln_loop *) loop; /* that watches it */
    pthread_t thread;               /* that loop's */
    atomic_uint come;
} caught[NSIG];

/* Only the loop's thread posts: on any other one the loop could stop watching meanwhile. */
static void on_caught(int signum) {
    int saved = errno;
    if (!pthread_equal(caught[signum].thread, pthread_self()))
        pthread_kill(caught[signum].thread, signum);
    else if (atomic_fetch_add(&caught[signum].come, 1) == 0)
        ln_async_post(&atomic_load(&caught[signum].loop)->signal_async);
    errno = saved;
}

bool ln_signal_take(int signum) {
    return atomic_exchange(&caught[signum].come, 0) > 0;
}

unsigned ln_signal_pending(int signum) {
    return atomic_load(&caught[signum].come);
}

void ln_signal_deliver(struct ln_loop *loop, int signum) {
    for (struct ln_signal *s = loop->signals.next; s != &loop->signals; s = loop->next_signal) {
        loop->next_signal = s->next;
        if (s->signum == signum)
            s->fn(s);
    }
}

static void on_posted(struct ln_async *async) {
    struct ln_loop *loop = LN_OWNER(struct ln_loop, signal_async, async);
    for (int signum = 1; signum < NSIG; signum++)
        if (atomic_load(&caught[signum].loop) == loop && ln_signal_take(signum))
            ln_signal_deliver(loop, signum);
}

bool ln_signal_watched(const struct ln_loop *loop, int signum) {
    for (const struct ln_signal *s = loop->signals.next; s != &loop->signals; s = s->next)
        if (s->signum == signum)
            return true;
    return false;
}

/* Catches signum, which may have been blocked, and remembers how it was. */
static int take_signal(struct ln_loop *loop, int signum) {
    struct sigaction action = {.sa_handler = on_caught, .sa_flags = SA_RESTART};
    sigset_t one, former;
    sigemptyset(&one);
    sigaddset(&one, signum);
    sigfillset(&action.sa_mask);
    atomic_store(&caught[signum].come, 0);
    atomic_store(&caught[signum].loop, loop);
    caught[signum].thread = pthread_self();
    if (sigaction(signum, &action, &loop->former_actions[signum]) != 0)
        return -EINVAL;
    pthread_sigmask(SIG_UNBLOCK, &one, &former);
    loop->was_blocked[signum] = sigismember(&former, signum) == 1;
    return LN_OK;
}

static void give_signal_back(struct ln_loop *loop, int signum) {
    sigset_t one;
    sigemptyset(&one);
    sigaddset(&one, signum);
    if (loop->was_blocked[signum])
        pthread_sigmask(SIG_BLOCK, &one, NULL);
    sigaction(signum, &loop->former_actions[signum], NULL);
}

int ln_signal_start(struct ln_loop *loop, struct ln_signal *s, int signum, ln_signal_fn fn) {
    if (signum < 1 || signum >= NSIG || signum == SIGKILL || signum == SIGSTOP)
        return -EINVAL;
    ln_signal_stop(loop, s);
    if (loop->signals.next == &loop->signals) {
        int rc = ln_async_start(loop, &loop->signal_async, on_posted);
        if (rc != LN_OK)
            return rc;
    }
    int rc = ln_loop_is_simulated(loop) || ln_signal_watched(loop, signum)
                 ? LN_OK
                 : take_signal(loop, signum);
    if (rc == LN_OK) {
        *s = (struct ln_signal){.fn = fn, .signum = signum, .active = true};
        s->prev = loop->signals.prev;
        s->next = &loop->signals;
        s->prev->next = s;
        loop->signals.prev = s;
    } else if (loop->signals.next == &loop->signals) {
        ln_async_stop(&loop->signal_async);
    }
    return rc;
}

void ln_signal_stop(struct ln_loop *loop, struct ln_signal *s) {
    if (!s->active)
        return;
    if (loop->next_signal == s)
        loop->next_signal = s->next;
    s->prev->next = s->next;
    s->next->prev = s->prev;
    s->active = false;
    if (!ln_loop_is_simulated(loop) && !ln_signal_watched(loop, s->signum))
        give_signal_back(loop, s->signum);
    if (loop->signals.next == &loop->signals)
        ln_async_stop(&loop->signal_async);
}
