#include "log_thread.h"

#include "clock.h"
#include "log_dir.h"
#include "thread.h"

#include <assert.h>
#include <errno.h>
#include <unistd.h>

void ln_log_thread_init(struct ln_log_thread *t, int dir_fd, struct ln_async *async) {
    *t = (struct ln_log_thread){
        .dir_fd = dir_fd, .async = async, .made_fd = -1, .made_status = LN_OK};
    pthread_mutex_init(&t->lock, NULL);
    sem_init(&t->wake, 0, 0);
    pthread_cond_init(&t->made, NULL);
}

/* ---- on the thread. These are called, and return, with the lock held, and let it go meanwhile. */

static bool is_simulated(const struct ln_log_thread *t) {
    return ln_is_simulated(t->dir_fd);
}

static int64_t clock_now(const struct ln_log_thread *t) {
    return is_simulated(t) ? ln_simulated->step(t->dir_fd, LN_STEP_ELAPSED)
                           : ln_clock_nanoseconds(CLOCK_MONOTONIC);
}

static void fail(struct ln_log_thread *t, int status, const char *doing) {
    t->done.status = status;
    (void)ln_detail_set(&t->done.detail, status, "%s failed: %s", doing, ln_status_text(status));
    pthread_cond_broadcast(&t->made);
    t->has_news = true;
}

static int datasync(struct ln_log_thread *t, int fd) {
    pthread_mutex_unlock(&t->lock);
    int64_t begun = clock_now(t);
    int rc = ln_log_datasync(fd);
    int64_t took = clock_now(t) - begun;
    pthread_mutex_lock(&t->lock);
    t->done.last_sync = took;
    if (rc != LN_OK)
        fail(t, rc, "syncing the log");
    return rc;
}

static void synced(struct ln_log_thread *t) {
    t->done.synced = t->sync_to;
    t->done.syncs++;
    t->sync_to = 0;
    t->has_news = true;
}

static void sync_full(struct ln_log_thread *t) {
    int fd = t->full[0];
    if (datasync(t, fd) != LN_OK)
        return;                             /* it stays in the list, and is closed with it */
    if (t->sync_to > 0 && t->sync_fd == fd) /* asked for before it was full */
        synced(t);
    LN_SYS(close, fd);
    t->full_count--;
    for (size_t i = 0; i < t->full_count; i++)
        t->full[i] = t->full[i + 1];
}

static void sync_current(struct ln_log_thread *t) {
    if (datasync(t, t->sync_fd) == LN_OK)
        synced(t);
}

static void make(struct ln_log_thread *t) {
    uint64_t number = t->number, size = t->size;
    bool fatal = false;
    int fd = -1;
    t->wanted = false;
    t->making = true;
    pthread_mutex_unlock(&t->lock);
    int rc = ln_log_segment_make(t->dir_fd, number, size, &fatal, &fd);
    pthread_mutex_lock(&t->lock);
    t->making = false;
    t->made_status = rc;
    t->made_fd = fd;
    if (rc != LN_OK && fatal)
        fail(t, rc, "syncing a new segment of the log");
    pthread_cond_broadcast(&t->made);
}

/* A segment that cannot be removed now does no harm: the next open removes it. */
static void remove_old(struct ln_log_thread *t) {
    uint64_t number = t->remove_from++;
    pthread_mutex_unlock(&t->lock);
    (void)ln_log_segment_remove(t->dir_fd, number);
    pthread_mutex_lock(&t->lock);
    if (t->made_status != LN_OK)
        t->wanted = true; /* there may be room now */
}

static bool work(struct ln_log_thread *t) {
    if (t->done.status != LN_OK)
        return false;
    if (t->full_count > 0)
        sync_full(t);
    else if (t->sync_to > 0)
        sync_current(t);
    else if (t->wanted && t->made_fd < 0)
        make(t);
    else if (t->remove_from < t->remove_end)
        remove_old(t);
    else
        return false;
    return true;
}

/* Without the lock, for which the woken loop would have to sleep again. The simulator posts at the
 * end of a step instead. */
static void post(struct ln_log_thread *t) {
    t->has_news = false;
    pthread_mutex_unlock(&t->lock);
    ln_async_post(t->async);
    pthread_mutex_lock(&t->lock);
}

/* May return without any. */
static void await_work(struct ln_log_thread *t) {
    pthread_mutex_unlock(&t->lock);
    (void)sem_wait(&t->wake);
    pthread_mutex_lock(&t->lock);
}

static void *thread_main(void *arg) {
    struct ln_log_thread *t = arg;
    pthread_mutex_lock(&t->lock);
    while (!t->stop)
        if (t->has_news)
            post(t);
        else if (!work(t))
            await_work(t);
    pthread_mutex_unlock(&t->lock);
    return NULL;
}

/* ---- on the loop */

/* REQUIRES: the lock is held. */
static void wake(struct ln_log_thread *t) {
    if (!is_simulated(t)) {
        sem_post(&t->wake);
    } else if (!t->stepping) {
        t->before = t->done;
        (void)ln_simulated->step(t->dir_fd, LN_STEP_BEGIN);
        t->stepping = work(t);
        (void)ln_simulated->step(t->dir_fd, t->stepping ? LN_STEP_END : LN_STEP_IDLE);
    }
}

static void join_step(struct ln_log_thread *t) {
    if (t->stepping)
        (void)ln_simulated->step(t->dir_fd, LN_STEP_JOIN);
    t->stepping = false;
}

/* Blocks until the thread may have made a segment. REQUIRES: the lock is held. */
static void wait_made(struct ln_log_thread *t) {
    if (!is_simulated(t)) {
        pthread_cond_wait(&t->made, &t->lock);
        return;
    }
    join_step(t);
    wake(t);
}

int ln_log_thread_start(struct ln_log_thread *t) {
    int rc = t->started || is_simulated(t) ? LN_OK : ln_thread_start(&t->id, thread_main, t);
    t->started = rc == LN_OK;
    return rc;
}

void ln_log_thread_full(struct ln_log_thread *t, int fd) {
    assert(t->started);
    pthread_mutex_lock(&t->lock);
    assert(t->full_count < LN_LOG_MOST_FULL);
    t->full[t->full_count++] = fd;
    wake(t);
    pthread_mutex_unlock(&t->lock);
}

void ln_log_thread_sync(struct ln_log_thread *t, int fd, uint64_t to) {
    assert(t->started);
    pthread_mutex_lock(&t->lock);
    assert(t->sync_to == 0);
    t->sync_fd = fd;
    t->sync_to = to;
    if (is_simulated(t))
        wake(t);
    pthread_mutex_unlock(&t->lock);
    sem_post(&t->wake); /* now the thread finds the lock free */
}

/* REQUIRES: the lock is held. */
static void want(struct ln_log_thread *t, uint64_t number, uint64_t size) {
    if (t->made_fd >= 0 || t->making)
        return;
    t->wanted = true;
    t->number = number;
    t->size = size;
    wake(t);
}

void ln_log_thread_make(struct ln_log_thread *t, uint64_t number, uint64_t size) {
    assert(t->started);
    pthread_mutex_lock(&t->lock);
    want(t, number, size);
    pthread_mutex_unlock(&t->lock);
}

int ln_log_thread_take(struct ln_log_thread *t, uint64_t number, uint64_t size, bool wait,
                       bool *waited, int *fd) {
    assert(t->started);
    pthread_mutex_lock(&t->lock);
    int rc = t->made_status;
    want(t, number, size);
    if (rc == LN_OK) /* a simulated attempt has ended already */
        rc = t->made_status;
    /* Full ones come first, so there is always room in their list when this returns. */
    while (wait && rc == LN_OK && t->made_fd < 0 && t->done.status == LN_OK) {
        *waited = true;
        wait_made(t);
        rc = t->made_status;
    }
    if (rc == LN_OK && t->done.status != LN_OK)
        rc = t->done.status;
    if (rc == LN_OK && t->made_fd < 0)
        rc = -EAGAIN;
    if (t->made_fd >= 0 && rc == LN_OK) {
        *fd = t->made_fd;
        t->made_fd = -1;
    }
    pthread_mutex_unlock(&t->lock);
    return rc;
}

void ln_log_thread_remove(struct ln_log_thread *t, uint64_t from, uint64_t end) {
    pthread_mutex_lock(&t->lock);
    if (t->remove_from >= t->remove_end)
        t->remove_from = from;
    t->remove_end = end;
    wake(t);
    pthread_mutex_unlock(&t->lock);
}

bool ln_log_thread_lacks(struct ln_log_thread *t) {
    pthread_mutex_lock(&t->lock);
    bool lacks = t->made_status != LN_OK;
    pthread_mutex_unlock(&t->lock);
    return lacks;
}

void ln_log_thread_done(struct ln_log_thread *t, struct ln_log_done *out) {
    pthread_mutex_lock(&t->lock);
    if (t->stepping && ln_simulated->step(t->dir_fd, LN_STEP_IS_OVER)) {
        t->stepping = false;
        wake(t);
    }
    *out = t->stepping ? t->before : t->done;
    pthread_mutex_unlock(&t->lock);
}

int ln_log_thread_stop(struct ln_log_thread *t) {
    join_step(t);
    if (t->started && !is_simulated(t)) {
        pthread_mutex_lock(&t->lock);
        t->stop = true;
        sem_post(&t->wake);
        pthread_mutex_unlock(&t->lock);
        pthread_join(t->id, NULL);
    }
    int rc = t->done.status;
    for (size_t i = 0; i < t->full_count; i++) {
        if (rc == LN_OK)
            rc = ln_log_datasync(t->full[i]);
        LN_SYS(close, t->full[i]);
    }
    if (t->made_fd >= 0) {
        LN_SYS(close, t->made_fd);
        (void)ln_log_segment_remove(t->dir_fd, t->number);
    }
    pthread_cond_destroy(&t->made);
    sem_destroy(&t->wake);
    pthread_mutex_destroy(&t->lock);
    return rc;
}
