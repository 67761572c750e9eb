/* An engine's iterator that does not pass the same tombstones again and again.
 *
 * An engine steps over deleted rows until it finds a live one, however far that lies beyond the
 * range that its caller wants. This iterator notices such moves by their time, remembers the gaps
 * between the live rows there, and later jumps over them. Whoever owns the gaps must keep them true
 * as the engine is written, with ln_gaps_write and ln_gaps_extend.
 *
 * All keys are the engine's. Not thread-safe. */
#ifndef LUNODE_GAP_ITER_H
#define LUNODE_GAP_ITER_H

#include "engine.h"
#include "gaps.h"

/* Zeroed, with the first three fields set, it can be moved. */
struct ln_gap_iter {
    struct ln_engine_iter *iter; /* borrowed */
    struct ln_gaps *gaps;        /* borrowed; NULL: it only moves the iterator */
    bool reverse;
    uint64_t cost;    /* grows by the tombstones of slow moves, estimated */
    bool has_ended;   /* private, and so is the rest */
    int64_t moved_at; /* the clock after the last move */
};

/* Nanoseconds that make a move slow. Tests change it. */
extern int64_t ln_gap_iter_slow_move;

/* To the first row from key on; in reverse, to the last one before key. NULL is the end of all
 * keys.
 */
void ln_gap_iter_seek(struct ln_gap_iter *it, const char *key, size_t klen);

/* To the next row in its direction. REQUIRES: it stands on a row. */
void ln_gap_iter_step(struct ln_gap_iter *it);

/* As the engine's iter_row. */
static inline int ln_gap_iter_row(struct ln_gap_iter *it, struct ln_detail *detail,
                                  struct ln_overlay_row *row) {
    return it->has_ended ? LN_EOF : it->iter->ops->iter_row(it->iter, detail, row);
}

#endif
