/* A cursor merges the layers and the engine of a store or a snapshot, in either direction. Scans
 * (scan.c) use one for the ranges that are not cached.
 *
 *   cursor_gaps.c    the next row that is not deleted; learns and uses the store's gaps
 *   cursor.c         the next row of any source, deleted or not
 *   cursor_engine.c  the engine as a source */
#ifndef LUNODE_CURSOR_H
#define LUNODE_CURSOR_H

#include "gap_iter.h"
#include "reader_impl.h"

struct ln_cursor_source {
    const struct ln_layer *layer;
    struct ln_overlay_cursor at;
    uint64_t version;
    bool on;
};

/* The sources are ordered, the newest first and the engine last. Each stands on its first row not
 * yet passed, or on the row returned last (on). If a source has changed since, its place is found
 * again from the position. Zeroed, with the first three fields set, it can be placed. */
struct ln_cursor {
    struct ln_reader *reader;
    struct ln_snapshot *snapshot; /* or NULL: the store as it is */
    bool reverse;
    struct ln_cursor_source layers[LN_STORE_LAYERS + 1];
    size_t count;
    struct ln_gap_iter engine;
    bool on_iter, iter_ended;
    bool skipped;   /* a source went past a range that a newer one has deleted */
    uint64_t epoch; /* of the owner, that the sources belong to */
    bool started;
    struct ln_key key;  /* scratch */
    struct ln_key last; /* the position. Forward: go on from here; backwards: before here */
    size_t last_len;
    bool has_last;     /* else: from the end of all rows backwards */
    struct ln_key end; /* the bound that it moves towards: exclusive forward, inclusive backwards */
    size_t end_len;
    bool has_end;
    uint64_t cost;        /* of the step in progress: deleted rows passed, or their equivalent */
    struct ln_key origin; /* `last` as that step began, if it has moved on since */
    size_t origin_len;
    bool moved, has_origin;
};

/* Sets the position and the end; NULL is the end of all keys. Costs no seek if both are as they
 * were. LN_OK or -ENOMEM. */
int ln_cursor_place(struct ln_cursor *c, const char *key, size_t klen, const char *end,
                    size_t end_len);

/* As ln_scan_next. After a failure, and at the end, the position is unchanged. */
int ln_cursor_next(struct ln_cursor *c, struct ln_detail *detail, struct ln_overlay_row *row);

/* Takes back the row that ln_cursor_next has just returned. */
void ln_cursor_unread(struct ln_cursor *c);

/* Closes the engine's iterator; the next step opens the sources again. */
void ln_cursor_drop_iter(struct ln_cursor *c);

void ln_cursor_free(struct ln_cursor *c);

/* Looks for a gap among the deleted rows next to key. Deletions do that now and then, so that they
 * pay for it piece by piece, and the next scan does not stall on all of them at once. */
void ln_cursor_probe_gap(struct ln_reader *r, const char *key, size_t klen);

/* NULL: from the end of all keys backwards. */
static inline const char *ln_cursor_position(const struct ln_cursor *c) {
    return c->has_last ? c->last.data : NULL;
}

/* ---- between the cursor's files */

/* The next row, which may be deleted; it stays the next one until the position is moved past it.
 * LN_EOF at the end. */
int ln_cursor_merge(struct ln_cursor *c, struct ln_detail *detail, struct ln_overlay_row *row);

/* Moves the position to key, or with `after` to the smallest key after it. LN_OK or -ENOMEM. */
int ln_cursor_move(struct ln_cursor *c, const char *key, size_t klen, bool after);

/* Brings all sources to the position. */
int ln_cursor_place_all(struct ln_cursor *c, struct ln_detail *detail);

/* LN_OK or -ENOMEM. */
int ln_cursor_open_iter(struct ln_cursor *c);

/* Moves the engine's iterator to a position; adjacent: it stands on the row just passed. */
int ln_cursor_move_iter(struct ln_cursor *c, const char *key, size_t klen, bool adjacent,
                        struct ln_detail *detail);

/* The row that the engine's iterator stands on. LN_EOF at its end. */
int ln_cursor_iter_row(struct ln_cursor *c, struct ln_detail *detail, struct ln_overlay_row *row);

#endif
