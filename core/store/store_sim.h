/* A store in a deterministic simulation. The simulator takes the place of the loop, the flush
 * thread, the clock and the data directory; all other code of the store runs as in production.
 *
 * The store never acts on its own: it sends a request, and the simulator answers in a later event
 * with one of the functions below. The simulator owns this struct, which must outlive the store. */
#ifndef LUNODE_STORE_SIM_H
#define LUNODE_STORE_SIM_H

#include "engine.h"
#include "store.h"

enum ln_sim_request {
    LN_SIM_JOBS,    /* call ln_store_sim_jobs in the next loop iteration */
    LN_SIM_RETRY,   /* call ln_store_sim_retry after LN_STORE_RETRY */
    LN_SIM_WAKE,    /* call ln_store_sim_work, then ln_store_sim_collect, while there is work */
    LN_SIM_WAIT,    /* the caller blocks: end the step in progress, or else run one now */
    LN_SIM_CLOSED,  /* the directory is unlocked; only ln_store_sim_jobs may follow */
    LN_SIM_SPEND,   /* the reserve is freed: let the store write to a full disk */
    LN_SIM_RESERVE, /* that has ended */
};

#define LN_STORE_RETRY (LN_SECOND / 2) /* between two attempts to flush to a full disk */

enum { LN_SIM_MAX_JOBS = 3 }; /* tell, settle, close */

struct ln_store_sim {
    struct ln_engine_disk disk;
    int64_t (*now)(struct ln_store_sim *sim); /* constant within one loop iteration */
    bool (*has_space)(struct ln_store_sim *sim);
    bool (*is_observed)(struct ln_store_sim *sim); /* a debugger reads, not the node */
    void (*request)(struct ln_store_sim *sim, enum ln_sim_request request);

    /* Private; zeroed at first. */
    struct ln_store *store; /* NULL once it is freed */
    struct ln_sim_job {
        struct ln_job *job;
        ln_job_fn fn;
    } jobs[LN_SIM_MAX_JOBS];
    size_t job_count;
};

/* As ln_store_open. dir only names the store in errors. options->engine must not be NULL: the
 * memory engine stands in for it, and deletes ranges in the same way. */
int ln_store_sim_open(struct ln_store_sim *sim, const char *dir,
                      const struct ln_store_options *options, struct ln_detail *detail,
                      struct ln_store **out);

/* Runs the deferred jobs that are queued now. May call back. */
void ln_store_sim_jobs(struct ln_store_sim *sim);

void ln_store_sim_retry(struct ln_store_sim *sim);

/* Runs one step of the flush thread. False: it has no work. */
bool ln_store_sim_work(struct ln_store_sim *sim);

/* Delivers the result of that step to the loop. May call back. */
void ln_store_sim_collect(struct ln_store_sim *sim);

/* Changes a row without changing the digest, as faulty hardware does. value NULL: deletes it.
 * REQUIRES: no entry is half applied. */
int ln_store_sim_corrupt(struct ln_store_sim *sim, const char *key, size_t klen, const char *value,
                         size_t vlen);

/* Frees the store, open or closed, without calling back. Idempotent. */
void ln_store_sim_free(struct ln_store_sim *sim);

#endif
