/* The store's clock and deferred jobs, real or simulated, and the simulator's entry points. */
#include "store_impl.h"

#include <assert.h>
#include <string.h>

int64_t ln_store_now(const struct ln_store *s) {
    return s->sim ? s->sim->now(s->sim) : ln_loop_now(s->loop);
}

int64_t ln_store_turn(const struct ln_store *s) {
    return s->sim ? s->sim->now(s->sim) : ln_loop_turn(s->loop);
}

/* job_count if it is not queued. */
static size_t find_job(const struct ln_store_sim *sim, const struct ln_job *job) {
    size_t i = 0;
    while (i < sim->job_count && sim->jobs[i].job != job)
        i++;
    return i;
}

static void remove_job(struct ln_store_sim *sim, size_t i) {
    if (i < sim->job_count)
        memmove(sim->jobs + i, sim->jobs + i + 1, (--sim->job_count - i) * sizeof *sim->jobs);
}

void ln_store_defer(struct ln_store *s, struct ln_job *job, ln_job_fn fn) {
    struct ln_store_sim *sim = s->sim;
    if (!sim) {
        ln_loop_defer(s->loop, job, fn);
    } else if (find_job(sim, job) == sim->job_count) {
        assert(sim->job_count < LN_SIM_MAX_JOBS);
        sim->jobs[sim->job_count++] = (struct ln_sim_job){job, fn};
        sim->request(sim, LN_SIM_JOBS);
    }
}

void ln_store_cancel(struct ln_store *s, struct ln_job *job) {
    if (s->sim)
        remove_job(s->sim, find_job(s->sim, job));
    else
        ln_job_cancel(job);
}

void ln_store_sim_jobs(struct ln_store_sim *sim) {
    for (size_t left = sim->job_count; left > 0 && sim->job_count > 0; left--) {
        struct ln_sim_job first = sim->jobs[0];
        remove_job(sim, 0);
        first.fn(first.job);
    }
}

static struct ln_store *open_store(const struct ln_store_sim *sim) {
    assert(sim->store && !sim->store->closed);
    return sim->store;
}

void ln_store_sim_retry(struct ln_store_sim *sim) {
    (void)ln_store_recover(open_store(sim), NULL);
}

bool ln_store_sim_work(struct ln_store_sim *sim) {
    struct ln_flusher *f = &open_store(sim)->flusher;
    pthread_mutex_lock(&f->lock);
    bool worked = ln_flusher_step(f);
    pthread_mutex_unlock(&f->lock);
    return worked;
}

void ln_store_sim_collect(struct ln_store_sim *sim) {
    ln_store_collect(open_store(sim));
}

int ln_store_sim_corrupt(struct ln_store_sim *sim, const char *key, size_t klen, const char *value,
                         size_t vlen) {
    struct ln_store *s = open_store(sim);
    uint64_t digest = s->digest;
    bool dirty = s->dirty;
    int rc = value ? ln_store_put(s, key, klen, value, vlen) : ln_store_delete(s, key, klen);
    s->digest = digest;
    s->dirty = dirty;
    ln_store_begin(s);
    return rc;
}

void ln_store_sim_free(struct ln_store_sim *sim) {
    if (sim->store)
        ln_store_discard(sim->store);
    ln_store_sim_jobs(sim);
    assert(!sim->store);
}
