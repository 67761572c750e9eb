/* The data directory of an open store. It owns the engine, the lock file, the record of failures,
 * the position of the scrub and the reserved space. Readers, writers and the flush all report their
 * failures here, so that one place knows whether the store is usable.
 *
 * One thread uses it: the loop's, or one that only opens the files. The flusher gets the engine,
 * and never this struct. Nothing here calls back. */
#ifndef LUNODE_DISK_H
#define LUNODE_DISK_H

#include "disk_files.h"
#include "engine.h"
#include "gaps.h"
#include "store_sim.h"
#include "store_write.h"

/* See disk_guard.h. */
struct ln_guard {
    bool is_on;
    bool is_reopened;           /* since the last look, so the engine may be compacting */
    bool compaction_has_fitted; /* at any look so far */
    bool is_spending;           /* a simulated disk takes writes although it is full */
    int status;                 /* of the last look: LN_OK, -ENOENT, -ENOSPC or -EDQUOT */
    uint64_t log_bytes;         /* the size of the engine's log, as last measured */
    uint64_t table_bytes;       /* that of its other files */
    uint64_t measure_at;        /* bytes written, at which it is measured again */
    uint64_t compacted_at;      /* bytes written, when it was last compacted */
    uint64_t wanted;            /* the size of a whole reserve, at the last look */
    size_t freed;               /* bytes of the reserve, since the last look */
};

struct ln_disk {
    /* Other parts may read these. */
    const struct ln_engine_ops *ops;
    struct ln_engine *engine;  /* NULL: it could not be reopened after the disk was full */
    int failed;                /* the status of a batch that has failed permanently */
    int full;                  /* -ENOSPC or -EDQUOT, until the engine is reopened */
    struct ln_detail failure;  /* describes `failed` or `full` */
    char *dir;                 /* NULL: memory only */
    struct ln_gaps write_gaps; /* for struct ln_write, which owns it during a write */
    struct ln_guard guard;

    /* Private. */
    struct ln_store_sim *sim; /* NULL in production */
    size_t cache;             /* bytes for the engine */
    int lock_fd;
    struct ln_key key; /* scratch */
    uint64_t failures;
    int last_status;
    struct ln_detail last_failure;
    char *scrub_from; /* the engine's key at which the scrub continues; NULL: the first */
    size_t scrub_from_len;
    size_t reserve;                    /* bytes: see space.h */
    uint64_t renew_index, renew_space; /* at the last renewal, which is not repeated unchanged */
};

/* ---- opening and closing */

/* Copies dir, and opens nothing. LN_OK or -ENOMEM. */
int ln_disk_init(struct ln_disk *d, struct ln_store_sim *sim, const char *dir, size_t cache);
/* REQUIRES: it has no files. */
void ln_disk_free(struct ln_disk *d);

/* Locks the directory and opens its engine, or `ops` unless that is NULL. Fails as ln_store_open,
 * and may have files even then. */
int ln_disk_open(struct ln_disk *d, const struct ln_store_options *options,
                 const struct ln_engine_ops *ops, struct ln_detail *detail);
/* Transfer open files from the caller, and to the caller. */
void ln_disk_adopt_files(struct ln_disk *d, struct ln_store_files *files);
struct ln_store_files ln_disk_take_files(struct ln_disk *d);

/* Keeps the lock. Idempotent. REQUIRES: the engine has no iterator, snapshot or write. */
void ln_disk_close_engine(struct ln_disk *d);
/* Clears `full`, or sets `failure`. REQUIRES: the engine is closed. */
int ln_disk_reopen(struct ln_disk *d);

/* ---- reading. Failures are counted. */

/* As ln_engine_ops.get, for a user's key. REQUIRES: the engine is open. */
int ln_disk_get(struct ln_disk *d, struct ln_engine_snapshot *snapshot, const void *key,
                size_t klen, struct ln_detail *detail, char **value, size_t *len);
/* As ln_store_scrub. */
int ln_disk_scrub(struct ln_disk *d, size_t bytes, struct ln_detail *detail);

/* ---- failures */

/* As ln_store_dir_fail, for this directory. */
int ln_disk_describe(const struct ln_disk *d, struct ln_detail *detail, const char *doing,
                     int status, const char *cause);
/* Describes and counts a failed read or write of rows, and returns status. */
int ln_disk_note_failure(struct ln_disk *d, struct ln_detail *detail, const char *doing, int status,
                         const char *cause);
/* As ln_store_failures. */
uint64_t ln_disk_failures(const struct ln_disk *d, int *status, const struct ln_detail **detail);
/* Records a failed batch in `full`, and returns true; or else in `failed`. */
bool ln_disk_fail_batch(struct ln_disk *d, int status, const char *cause);
/* Treats the disk as full although no batch has failed. */
void ln_disk_set_full(struct ln_disk *d);

#endif
