#include "gap_iter.h"

#include "clock.h"

#include <string.h>

enum {
    TOMBSTONE_NS = 100,       /* an engine takes about so long to pass one */
    SLOW_BYTES = 5000,        /* reading a value of this size is a slow move too */
    SEEK_COST = 32,           /* a seek takes as long as passing so many tombstones */
    SURVEY_ROWS = 64,         /* on each side of a gap */
    SURVEY_BYTES = 256 << 10, /* of their values */
};

int64_t ln_gap_iter_slow_move = 20000;

/* A copy of a position between two keys. It outlives a move of the iterator, and a gap. */
struct place {
    const char *key; /* the first key after it, in `bytes`; NULL: the end of all keys */
    size_t len;
    char bytes[LN_GAP_MAX_KEY + 1];
};

/* Just before key, or with `after` just after it. False: the key is too long for a gap. */
static bool set_place(struct place *p, const char *key, size_t klen, bool after) {
    if (klen > LN_GAP_MAX_KEY)
        return false;
    p->key = key ? memcpy(p->bytes, key, klen) : NULL;
    p->bytes[klen] = 0;
    p->len = klen + after;
    return true;
}

static int64_t now(void) {
    return ln_clock_nanoseconds(CLOCK_MONOTONIC);
}

/* ---- moves of the engine's iterator */

/* Whether it stands on the row just before key: key is that row's key and a zero byte. */
static bool is_just_before(struct ln_engine_iter *iter, const char *key, size_t klen) {
    struct ln_overlay_row row;
    return klen > 0 && key[klen - 1] == 0 && iter->ops->iter_row(iter, NULL, &row) == LN_OK &&
           ln_key_compare(row.key, row.klen, key, klen - 1) == 0;
}

/* LevelDB's own way back first goes forward to the next row, over all tombstones between. */
static void seek_back(struct ln_engine_iter *iter, const char *key, size_t klen) {
    if (key[klen - 1] == 0)
        iter->ops->iter_seek(iter, key, klen - 1);
    if (!is_just_before(iter, key, klen))
        iter->ops->iter_seek_before(iter, key, klen);
}

/* As iter_seek, but by way of the row just before key: a step passes that row's older versions. */
static void seek_by_step(struct ln_engine_iter *iter, const char *key, size_t klen) {
    bool follows_key = klen > 0 && key[klen - 1] == 0;
    iter->ops->iter_seek(iter, key, klen - follows_key);
    if (is_just_before(iter, key, klen))
        iter->ops->iter_next(iter);
}

static void seek(struct ln_gap_iter *it, const char *key, size_t klen) {
    it->has_ended = it->reverse ? key && klen == 0 : !key;
    if (it->has_ended)
        return;
    if (!key)
        it->iter->ops->iter_last(it->iter);
    else if (it->reverse)
        seek_back(it->iter, key, klen);
    else
        it->iter->ops->iter_seek(it->iter, key, klen);
}

static void step(struct ln_gap_iter *it) {
    if (it->reverse)
        it->iter->ops->iter_prev(it->iter);
    else
        it->iter->ops->iter_next(it->iter);
}

/* ---- finding gaps */

/* Where a move has stopped: next to the iterator's row, or at the end of all keys. False: unknown.
 */
static bool reached(struct ln_gap_iter *it, bool reverse, struct place *p) {
    struct ln_overlay_row row;
    int rc = ln_gap_iter_row(it, NULL, &row);
    if (rc == LN_EOF)
        return set_place(p, reverse ? "" : NULL, 0, false);
    return rc == LN_OK && set_place(p, row.key, row.klen, reverse);
}

static bool add_gap(struct ln_gaps *gaps, const struct place *low, const struct place *high,
                    int64_t time) {
    const struct ln_range gap = {
        .from = low->key, .from_len = low->len, .to = high->key, .to_len = high->len};
    return ln_gaps_add(gaps, &gap, (uint64_t)time / TOMBSTONE_NS);
}

/* Finds the far end of the gap in which a place lies; `end` may be that place. False: there is no
 * gap, or it has too few tombstones. */
static bool cross_gap(const struct ln_gap_iter *it, const struct place *p, uint64_t least_cost,
                      struct place *end) {
    const struct ln_range *gap =
        it->gaps->count > 0 ? ln_gaps_find(it->gaps, p->key, p->len, it->reverse) : NULL;
    if (!gap || ln_gaps_cost(gap) < least_cost)
        return false;
    if (it->reverse)
        return set_place(end, gap->from, gap->from_len, false);
    return set_place(end, gap->to, gap->to_len, false);
}

/* Adds the gaps between the next rows in the iterator's direction. */
static void survey(struct ln_gap_iter *it) {
    struct ln_overlay_row row;
    struct place start, stop;
    size_t bytes = 0;
    for (int i = 0; i < SURVEY_ROWS && bytes < SURVEY_BYTES; i++) {
        if (ln_gap_iter_row(it, NULL, &row) != LN_OK || !reached(it, !it->reverse, &start))
            return;
        bytes += row.vlen;
        int64_t began = now();
        if (cross_gap(it, &start, SEEK_COST, &stop))
            seek(it, stop.key, stop.len);
        else
            step(it);
        if (!reached(it, it->reverse, &stop))
            return;
        if (it->reverse)
            (void)add_gap(it->gaps, &stop, &start, now() - began);
        else
            (void)add_gap(it->gaps, &start, &stop, now() - began);
    }
}

/* A move has run into a known gap from outside. Deletions extend a gap only as far as it is known
 * what lies beyond the deleted row, so this finds out what lies on both sides. */
static void survey_around(const struct ln_gap_iter *it, const struct place *high) {
    struct ln_gap_iter ahead = {.iter = it->iter, .gaps = it->gaps};
    struct ln_gap_iter behind = {.iter = it->iter, .gaps = it->gaps, .reverse = true};
    struct place low;
    if (!cross_gap(&behind, high, 0, &low))
        return;
    seek(&behind, low.key, low.len);
    if (!reached(&behind, true, &low))
        return;
    (void)add_gap(it->gaps, &low, high, 0);
    survey(&behind);
    seek(&ahead, high->key, high->len);
    survey(&ahead);
}

/* Repeats a slow move: a read from disk is fast the second time, and tombstones are not.
 * False: the iterator is no longer where that move ended. */
static bool probe(struct ln_gap_iter *it, const struct place *start) {
    struct place before, after;
    const struct place *low = start, *high = start;
    int64_t began = now();
    if (start->key) {
        seek_by_step(it->iter, start->key, start->len);
        if (!reached(it, false, &after))
            return false;
        high = &after;
    }
    if (it->reverse) {
        if (high->key)
            step(it);
        else
            seek(it, NULL, 0);
        if (!reached(it, true, &before))
            return false;
        low = &before;
    }
    int64_t time = now() - began;
    if (time < ln_gap_iter_slow_move)
        return true;
    it->cost += (uint64_t)time / TOMBSTONE_NS;
    if (!add_gap(it->gaps, low, high, time))
        return true;
    survey_around(it, high);
    return false;
}

/* ---- moves that use the gaps */

/* Whether the move from `start` may have passed many tombstones. */
static bool was_slow(struct ln_gap_iter *it, const struct place *start, int64_t time) {
    struct ln_overlay_row row = {0};
    if (it->has_ended || time < ln_gap_iter_slow_move)
        return false;
    int rc = ln_gap_iter_row(it, NULL, &row);
    if (rc != LN_OK)
        return rc == LN_EOF;
    if (it->reverse && start->key && is_just_before(it->iter, start->key, start->len))
        return false;
    /* a long value explains a slow move, and would be decompressed twice */
    return time >= ln_gap_iter_slow_move * (int64_t)row.vlen / SLOW_BYTES;
}

/* Ends a move from `start` that began at that time. */
static void end_move(struct ln_gap_iter *it, struct place *start, int64_t began) {
    it->moved_at = now();
    if (!was_slow(it, start, it->moved_at - began))
        return;
    if (!probe(it, start)) {
        (void)cross_gap(it, start, 0, start);
        seek(it, start->key, start->len);
    }
    it->moved_at = now();
}

static void timed_seek(struct ln_gap_iter *it, struct place *start) {
    int64_t began = now();
    seek(it, start->key, start->len);
    end_move(it, start, began);
}

void ln_gap_iter_seek(struct ln_gap_iter *it, const char *key, size_t klen) {
    struct place start;
    if (!it->gaps || !set_place(&start, key, key ? klen : 0, false)) {
        seek(it, key, klen);
        return;
    }
    (void)cross_gap(it, &start, 0, &start);
    timed_seek(it, &start);
}

void ln_gap_iter_step(struct ln_gap_iter *it) {
    struct place start;
    if (!it->gaps || !reached(it, !it->reverse, &start)) {
        step(it);
        return;
    }
    if (cross_gap(it, &start, SEEK_COST, &start)) {
        timed_seek(it, &start);
        return;
    }
    /* A step is timed from the end of the move before it, which saves a reading of the clock. The
     * caller's time then counts too, but a probe tells the two apart. */
    step(it);
    end_move(it, &start, it->moved_at);
}
