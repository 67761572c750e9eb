#include "loop_impl.h"

#include "clock.h"
#include "loop_idle.h"

#include <errno.h>
#include <limits.h>
#include <stdlib.h>
#include <sys/epoll.h>
#include <unistd.h>

enum { EVENTS_PER_WAIT = 256, SPACE = 4 * LN_LOOP_READ, STALE = 20000000 /* nanoseconds */ };

const struct ln_system *ln_simulated;
_Thread_local int64_t (*ln_loop_on_idle)(int64_t now);

int64_t ln_loop_clock(const struct ln_loop *loop) {
    return ln_loop_is_simulated(loop) ? ln_simulated->clock(loop->epfd)
                                      : ln_clock_nanoseconds(CLOCK_MONOTONIC);
}

/* ---- open and close */

static void list_init(struct ln_job *head) {
    head->prev = head->next = head;
}

static int open_loop(int process, struct ln_loop **out) {
    struct ln_loop *loop = calloc(1, sizeof *loop);
    if (!loop)
        return -ENOMEM;
    loop->space = malloc(SPACE);
    loop->epfd = ln_is_simulated(process) ? process : epoll_create1(EPOLL_CLOEXEC);
    if (!loop->space || loop->epfd < 0) {
        int rc = loop->space ? -errno : -ENOMEM;
        if (loop->epfd >= 0 && !ln_loop_is_simulated(loop))
            close(loop->epfd);
        free(loop->space);
        free(loop);
        return rc;
    }
    list_init(&loop->deferred);
    list_init(&loop->deliver);
    list_init(&loop->flush);
    list_init(&loop->after_flush);
    list_init(&loop->closing);
    list_init(&loop->last);
    loop->hooks.prev = loop->hooks.next = &loop->hooks;
    loop->last_hooks.prev = loop->last_hooks.next = &loop->last_hooks;
    loop->asyncs.prev = loop->asyncs.next = &loop->asyncs;
    loop->async_io.fd = -1;
    loop->signals.prev = loop->signals.next = &loop->signals;
    loop->now = loop->turn = ln_loop_clock(loop);
    *out = loop;
    return LN_OK;
}

int ln_loop_open(struct ln_loop **out) {
    return open_loop(-1, out);
}

int ln_loop_open_simulated(int process, struct ln_loop **out) {
    return open_loop(process, out);
}

int ln_loop_process(const struct ln_loop *loop) {
    return loop->epfd;
}

static bool run_jobs(struct ln_job *queue);

int ln_loop_close(struct ln_loop *loop) {
    if (loop->inside)
        return -EBUSY;
    while (loop->closing.next != &loop->closing)
        run_jobs(&loop->closing);
    if (ln_loop_alive(loop) || loop->background > 0 || loop->signals.next != &loop->signals ||
        loop->asyncs.next != &loop->asyncs)
        return -EBUSY;
    LN_SYS(close, loop->epfd);
    free(loop->heap);
    free(loop->slots);
    free(loop->space);
    free(loop);
    return LN_OK;
}

/* Connections ask at each read and write. The coarse clock costs an eighth of the other one, and is
 * a tick of the kernel behind it at most (1 to 10 ms). */
int64_t ln_loop_now(const struct ln_loop *loop) {
    if (ln_loop_is_simulated(loop))
        return ln_loop_clock(loop);
    if (ln_clock_nanoseconds(CLOCK_MONOTONIC_COARSE) - loop->now >
        STALE) /* `now` is only a cache */
        ((struct ln_loop *)loop)->now = ln_loop_clock(loop);
    return loop->now;
}

int64_t ln_loop_turn(const struct ln_loop *loop) {
    return loop->turn;
}

char *ln_loop_space(struct ln_loop *loop) {
    return loop->space + loop->space_taken;
}

void ln_loop_stop(struct ln_loop *loop) {
    loop->stopping = true;
}

static bool jobs_queued(const struct ln_loop *loop) {
    return loop->deferred.next != &loop->deferred || loop->flush.next != &loop->flush ||
           loop->closing.next != &loop->closing || loop->last.next != &loop->last;
}

bool ln_loop_alive(const struct ln_loop *loop) {
    return loop->active > (size_t)loop->background || jobs_queued(loop);
}

void ln_loop_add_background(struct ln_loop *loop, int count) {
    loop->background += count;
    ln_loop_changed(loop);
}

bool ln_loop_has_timers(const struct ln_loop *loop) {
    return loop->timers > 0;
}

bool ln_loop_has_work(const struct ln_loop *loop) {
    return loop->active > loop->timers || jobs_queued(loop);
}

int64_t ln_loop_due(const struct ln_loop *loop) {
    if (jobs_queued(loop) || loop->woken)
        return -1;
    return loop->timers > 0 ? loop->heap[1]->due : INT64_MAX;
}

/* ---- jobs */

static void enqueue(const struct ln_loop *loop, struct ln_job *queue, struct ln_job *job,
                    ln_job_fn fn) {
    if (job->next)
        return;
    job->fn = fn;
    job->prev = queue->prev;
    job->next = queue;
    queue->prev->next = job;
    queue->prev = job;
    ln_loop_changed(loop);
}

void ln_loop_defer(struct ln_loop *loop, struct ln_job *job, ln_job_fn fn) {
    enqueue(loop, &loop->deferred, job, fn);
}

void ln_loop_deliver(struct ln_loop *loop, struct ln_job *job, ln_job_fn fn, size_t taken) {
    loop->space_taken += taken;
    enqueue(loop, &loop->deliver, job, fn);
}

void ln_loop_flush(struct ln_loop *loop, struct ln_job *job, ln_job_fn fn) {
    enqueue(loop, &loop->flush, job, fn);
}

void ln_loop_after_flush(struct ln_loop *loop, struct ln_job *job, ln_job_fn fn) {
    enqueue(loop, &loop->after_flush, job, fn);
}

void ln_loop_closing(struct ln_loop *loop, struct ln_job *job, ln_job_fn fn) {
    enqueue(loop, &loop->closing, job, fn);
}

void ln_loop_last(struct ln_loop *loop, struct ln_job *job, ln_job_fn fn) {
    enqueue(loop, &loop->last, job, fn);
}

void ln_job_cancel(struct ln_job *job) {
    if (!job->next)
        return;
    job->prev->next = job->next;
    job->next->prev = job->prev;
    job->prev = job->next = NULL;
}

/* Runs what is queued now; what these jobs queue stays for the next time. */
static bool run_jobs(struct ln_job *queue) {
    if (queue->next == queue)
        return false;
    struct ln_job batch = {.prev = queue->prev, .next = queue->next};
    batch.prev->next = batch.next->prev = &batch;
    list_init(queue);
    while (batch.next != &batch) {
        struct ln_job *job = batch.next;
        ln_job_cancel(job);
        job->fn(job);
    }
    return true;
}

/* ---- hooks */

static void append_hook(struct ln_hook *list, struct ln_hook *hook, ln_hook_fn fn) {
    hook->fn = fn;
    hook->prev = list->prev;
    hook->next = list;
    hook->prev->next = hook;
    list->prev = hook;
}

void ln_hook_add(struct ln_loop *loop, struct ln_hook *hook, ln_hook_fn fn) {
    append_hook(&loop->hooks, hook, fn);
}

void ln_hook_add_last(struct ln_loop *loop, struct ln_hook *hook, ln_hook_fn fn) {
    append_hook(&loop->last_hooks, hook, fn);
}

void ln_hook_remove(struct ln_loop *loop, struct ln_hook *hook) {
    if (!hook->next)
        return;
    if (loop->next_hook == hook)
        loop->next_hook = hook->next;
    hook->prev->next = hook->next;
    hook->next->prev = hook->prev;
    hook->prev = hook->next = NULL;
}

static bool has_hooks(const struct ln_loop *loop) {
    return loop->hooks.next != &loop->hooks || loop->last_hooks.next != &loop->last_hooks;
}

static void run_hooks(struct ln_loop *loop, struct ln_hook *list) {
    for (struct ln_hook *hook = list->next; hook != list; hook = loop->next_hook) {
        loop->next_hook = hook->next;
        hook->fn(hook);
    }
}

/* ---- io */

static int slot_take(struct ln_loop *loop, uint32_t *out) {
    if (loop->free_slot) {
        *out = loop->free_slot;
        loop->free_slot = loop->slots[*out].next_free;
        return LN_OK;
    }
    if (loop->slot_count + 1 >= loop->slot_cap) {
        uint32_t cap = loop->slot_cap ? loop->slot_cap * 2 : 64;
        struct slot *slots = realloc(loop->slots, cap * sizeof *slots);
        if (!slots)
            return -ENOMEM;
        loop->slots = slots;
        loop->slot_cap = cap;
    }
    *out = ++loop->slot_count;
    loop->slots[*out] = (struct slot){0};
    return LN_OK;
}

static void slot_give(struct ln_loop *loop, uint32_t slot) {
    loop->slots[slot].io = NULL;
    loop->slots[slot].generation++;
    loop->slots[slot].next_free = loop->free_slot;
    loop->free_slot = slot;
}

static int epoll_change(struct ln_io *io, int op, uint32_t events) {
    uint32_t generation = io->loop->slots[io->slot].generation;
    struct epoll_event event = {.events = events,
                                .data.u64 = (uint64_t)generation << 32 | io->slot};
    return LN_SYS(epoll_ctl, io->loop->epfd, op, io->fd, &event) == 0 ? LN_OK : -errno;
}

int ln_io_start(struct ln_loop *loop, struct ln_io *io, int fd, uint32_t events, ln_io_fn fn) {
    uint32_t slot = 0;
    int rc = slot_take(loop, &slot);
    if (rc != LN_OK)
        return rc;
    *io = (struct ln_io){.loop = loop, .fn = fn, .fd = fd, .slot = slot, .events = events};
    loop->slots[slot].io = io;
    rc = epoll_change(io, EPOLL_CTL_ADD, events);
    if (rc != LN_OK) {
        slot_give(loop, slot);
        io->slot = 0;
        return rc;
    }
    loop->active++;
    return LN_OK;
}

int ln_io_set(struct ln_io *io, uint32_t events) {
    if (io->events == events)
        return LN_OK;
    int rc = epoll_change(io, EPOLL_CTL_MOD, events);
    if (rc == LN_OK)
        io->events = events;
    return rc;
}

void ln_io_stop(struct ln_io *io) {
    if (!ln_io_active(io))
        return;
    (void)epoll_change(io, EPOLL_CTL_DEL, 0);
    slot_give(io->loop, io->slot);
    io->slot = 0;
    io->loop->active--;
}

static void dispatch(struct ln_loop *loop, const struct epoll_event *event) {
    uint32_t slot = (uint32_t)event->data.u64;
    uint32_t generation = (uint32_t)(event->data.u64 >> 32);
    struct ln_io *io = loop->slots[slot].io;
    if (io && loop->slots[slot].generation == generation)
        io->fn(io, event->events);
}

static void deliver(struct ln_loop *loop) {
    run_jobs(&loop->deliver);
    loop->space_taken = 0;
}

/* ---- one iteration */

/* Milliseconds to sleep, rounded up so that a timer is due when epoll_wait returns. */
static int wait_ms(const struct ln_loop *loop, int64_t max_wait) {
    int64_t wait = max_wait;
    if (jobs_queued(loop) || loop->stopping || !ln_loop_alive(loop))
        wait = 0;
    else if (loop->timers > 0) {
        int64_t left = ln_loop_timers_due(loop) - ln_loop_clock(loop);
        left = left > 0 ? left : 0;
        wait = wait < 0 || left < wait ? left : wait;
    }
    if (wait < 0)
        return -1;
    int64_t ms = wait / 1000000 + (wait % 1000000 != 0);
    return ms > INT_MAX ? INT_MAX : (int)ms;
}

static int run_sockets(struct ln_loop *loop, int64_t max_wait) {
    struct epoll_event events[EVENTS_PER_WAIT];
    if (loop->woke)
        ln_loop_note(&loop->times.turns,
                     (loop->ran ? ln_loop_clock(loop) : loop->now) - loop->woke);

    /* Hooks see what timers and deferred calls have done before the loop sleeps. */
    bool at_once = max_wait == 0 || (loop->ran && has_hooks(loop));
    if (!at_once && max_wait < 0 && ln_loop_on_idle && !jobs_queued(loop))
        max_wait = ln_loop_on_idle(loop->now);
    int timeout = at_once ? 0 : wait_ms(loop, max_wait);
    int n = LN_SYS(epoll_wait, loop->epfd, events, EVENTS_PER_WAIT, timeout);
    /* SIGCONT ends the wait without events. What arrived during the stop precedes the timers. */
    if (n < 0 && errno == EINTR)
        n = LN_SYS(epoll_wait, loop->epfd, events, EVENTS_PER_WAIT, 0);
    int rc = n < 0 && errno != EINTR ? -errno : LN_OK;
    loop->now = loop->turn = loop->woke = ln_loop_clock(loop);
    for (int i = 0; i < n; i++) {
        if (loop->space_taken > SPACE - LN_LOOP_READ)
            deliver(loop);
        dispatch(loop, &events[i]);
    }
    deliver(loop);
    return rc;
}

static inline int run_phase(struct ln_loop *loop, int phase, int64_t max_wait) {
    enum { TIMERS, DEFERRED, SOCKETS, ASYNCS, HOOKS, FLUSH };
    switch (phase) {
    case TIMERS:
        loop->now = loop->turn = ln_loop_clock(loop);
        loop->ran = ln_loop_run_timers(loop);
        break;
    case DEFERRED:
        loop->ran = run_jobs(&loop->deferred) || loop->ran;
        break;
    case SOCKETS:
        return run_sockets(loop, max_wait);
    case ASYNCS:
        ln_loop_run_asyncs(loop);
        break;
    case HOOKS:
        run_hooks(loop, &loop->hooks);
        run_hooks(loop, &loop->last_hooks);
        break;
    case FLUSH:
        run_jobs(&loop->flush);
        run_jobs(&loop->after_flush);
        break;
    default:
        run_jobs(&loop->closing);
        run_jobs(&loop->last);
    }
    return LN_OK;
}

static int iterate(struct ln_loop *loop, int64_t max_wait) {
    int rc = LN_OK;
    loop->inside = true;
    for (int phase = 0; phase < LN_LOOP_PHASES; phase++) {
        int status = run_phase(loop, phase, max_wait);
        rc = rc == LN_OK ? status : rc;
    }
    loop->inside = false;
    return rc;
}

void ln_loop_run_phase(struct ln_loop *loop, int phase) {
    loop->inside = true;
    (void)run_phase(loop, phase, 0);
    loop->inside = false;
    loop->woke = 0; /* the time between two phases is not the loop's work */
}

const struct ln_loop_times *ln_loop_times(const struct ln_loop *loop) {
    return &loop->times;
}

int ln_loop_step(struct ln_loop *loop, int64_t max_wait) {
    if (loop->inside)
        return -EBUSY;
    int rc = iterate(loop, max_wait);
    loop->woke = 0;         /* what lies between two steps is not the loop's */
    loop->stopping = false; /* meant for this iteration, not for a run to come */
    return rc;
}

int ln_loop_run(struct ln_loop *loop) {
    int rc = LN_OK;
    if (loop->inside)
        return -EBUSY;
    while (rc == LN_OK && !loop->stopping && ln_loop_alive(loop))
        rc = iterate(loop, -1);
    loop->woke = 0;
    loop->stopping = false;
    return rc;
}
