/* The write path. The writer changes the active layer, and owns what is needed to undo or account
 * for a write: the mark, the savepoint, lent rows, the digest, the list of trackers, and the index
 * of the last log entry. These must move together, or a rollback would restore only some of them.
 *
 * It never writes to the engine and starts no flush: the store does that between log entries. Only
 * the loop's thread calls it. */
#ifndef LUNODE_WRITER_H
#define LUNODE_WRITER_H

#include "reader.h"

struct ln_writer {
    /* The store may read these. */
    uint64_t index; /* the last log entry that is complete */
    bool logged;    /* the store is used under a log */
    bool dirty;     /* rows were written since that entry; without a log, since a seal or commit */
    int64_t active_since; /* the time of the active layer's first write; 0: none */

    /* Private. */
    struct ln_host host;
    struct ln_layers *layers;
    struct ln_disk *disk;
    struct ln_reader *reader;
    struct ln_usage *usage;
    struct ln_tracker *trackers;
    bool was_dirty;            /* `dirty` at the mark */
    bool refuses, has_refused; /* see ln_store_refuse_writes */
    bool has_lent;             /* the rows after the mark are lent */
    bool lending;              /* so are those that are put now */
    int64_t lent_at;           /* the loop iteration */
    bool digesting;
    uint64_t digest, digest_at_mark, digest_at_savepoint;
};

/* Borrows the parts, which must outlive it. */
void ln_writer_init(struct ln_writer *w, struct ln_host host, struct ln_layers *layers,
                    struct ln_disk *disk, struct ln_reader *reader, struct ln_usage *usage);
/* Detaches the open trackers. */
void ln_writer_free(struct ln_writer *w);

/* ---- as the functions of the same names in store.h and store_sim.h */

int ln_writer_put(struct ln_writer *w, const void *key, size_t klen, const void *value,
                  size_t vlen);
int ln_writer_put_new(struct ln_writer *w, const void *key, size_t klen, const void *value,
                      size_t vlen);
bool ln_writer_patch(struct ln_writer *w, const void *key, size_t klen, size_t offset,
                     const void *bytes, size_t len);
int ln_writer_delete(struct ln_writer *w, const void *key, size_t klen);
int ln_writer_delete_range(struct ln_writer *w, const void *from, size_t from_len, const void *to,
                           size_t to_len);
bool ln_writer_wrote(const struct ln_writer *w, const void *key, size_t klen);
bool ln_writer_refuse_writes(struct ln_writer *w, bool refuses);
uint64_t ln_writer_digest(struct ln_writer *w);
void ln_writer_begin(struct ln_writer *w);
void ln_writer_rollback(struct ln_writer *w);
void ln_writer_save(struct ln_writer *w);
bool ln_writer_restore(struct ln_writer *w);
void ln_writer_lend(struct ln_writer *w, const void *prefix, size_t len);
int ln_writer_track(struct ln_writer *w, const void *from, size_t from_len, const void *to,
                    size_t to_len, size_t limit, struct ln_detail *detail, struct ln_tracker **out);
int ln_writer_corrupt(struct ln_writer *w, const char *key, size_t klen, const char *value,
                      size_t vlen);

/* ---- for the flush and the commit */

/* Whether a log entry is half applied. */
static inline bool ln_writer_is_in_entry(const struct ln_writer *w) {
    return w->logged && w->dirty;
}

static inline struct ln_overlay *ln_writer_rows(const struct ln_writer *w) {
    return &ln_layers_active(w->layers)->rows;
}

/* The rows are those after this log entry; 0: there is no log. Sets the mark. */
void ln_writer_advance(struct ln_writer *w, uint64_t index);
/* Removes the lent rows, if there are any. */
void ln_writer_take_back(struct ln_writer *w);
/* Reports the writes since the mark to the trackers, and makes them final in the digest. It
 * precedes every move of the mark. REQUIRES, here and below: no rows are lent. */
void ln_writer_keep(struct ln_writer *w);
/* Freezes the active layer, and continues in `fresh`, which it takes. */
void ln_writer_seal(struct ln_writer *w, struct ln_layer *fresh);
/* Empties the active layer, because the engine has its rows. */
void ln_writer_clear(struct ln_writer *w);
/* Moves the mark after a commit, which began with ln_writer_keep. */
void ln_writer_end_commit(struct ln_writer *w);

#endif
