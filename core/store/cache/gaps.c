#include "gaps.h"

#include <stdlib.h>
#include <string.h>

enum { DELETION_COST = 2 /* steps: over the row, and over its tombstone */ };

struct ln_gap {
    struct ln_range range;
    uint64_t cost; /* of passing it, and so the splits that it is still worth */
    bool used;     /* since the clock's hand passed */
    char keys[];
};

/* As ln_key_compare; NULL is the end of all keys. */
static int compare(const char *a, size_t alen, const char *b, size_t blen) {
    return a && b ? ln_key_compare(a, alen, b, blen) : (a == NULL) - (b == NULL);
}

/* The index of the first gap that ends after key, or with `touching` also at it. */
static size_t search(const struct ln_gaps *gaps, const char *key, size_t klen, bool touching) {
    size_t low = 0, high = gaps->count;
    while (low < high) {
        size_t middle = low + (high - low) / 2;
        const struct ln_range *r = &gaps->list[middle]->range;
        int order = compare(r->to, r->to_len, key, klen);
        if (touching ? order < 0 : order <= 0)
            low = middle + 1;
        else
            high = middle;
    }
    return low;
}

/* NULL if the range is empty, or cannot be kept. With `after`, it begins after the key `from`. */
static struct ln_gap *gap_new(const char *from, size_t from_len, bool after, const char *to,
                              size_t to_len, uint64_t cost) {
    to_len = to ? to_len : 0;
    if (from_len > LN_GAP_MAX_KEY || to_len > LN_GAP_MAX_KEY)
        return NULL;
    struct ln_gap *gap = malloc(sizeof *gap + from_len + 1 + to_len);
    if (!gap)
        return NULL;
    char *end = gap->keys + from_len + 1;
    memcpy(gap->keys, from, from_len);
    gap->keys[from_len] = 0;
    if (to)
        memcpy(end, to, to_len);
    gap->cost = cost;
    gap->used = false;
    gap->range = (struct ln_range){
        .from = gap->keys, .from_len = from_len + after, .to = to ? end : NULL, .to_len = to_len};
    if (compare(gap->keys, gap->range.from_len, to, to_len) < 0)
        return gap;
    free(gap);
    return NULL;
}

static void drop(struct ln_gaps *gaps, size_t first, size_t end) {
    if (first == end)
        return;
    for (size_t i = first; i < end; i++)
        free(gaps->list[i]);
    memmove(gaps->list + first, gaps->list + end, (gaps->count - end) * sizeof(struct ln_gap *));
    gaps->count -= end - first;
}

static void evict(struct ln_gaps *gaps) {
    for (;; gaps->hand++) {
        gaps->hand %= gaps->count;
        if (!gaps->list[gaps->hand]->used)
            break;
        gaps->list[gaps->hand]->used = false;
    }
    drop(gaps, gaps->hand, gaps->hand + 1);
}

static bool reserve(struct ln_gaps *gaps) {
    if (gaps->count == LN_GAPS_MAX)
        evict(gaps);
    if (gaps->count < gaps->capacity)
        return true;
    size_t capacity = gaps->capacity ? 2 * gaps->capacity : 8;
    struct ln_gap **list = reallocarray(gaps->list, capacity, sizeof(struct ln_gap *));
    if (!list)
        return false;
    gaps->list = list;
    gaps->capacity = capacity;
    return true;
}

/* Takes a gap that overlaps no other, or NULL. */
static void insert(struct ln_gaps *gaps, struct ln_gap *gap) {
    if (!gap || !reserve(gaps)) {
        free(gap);
        return;
    }
    size_t at = search(gaps, gap->range.from, gap->range.from_len, false);
    memmove(gaps->list + at + 1, gaps->list + at, (gaps->count++ - at) * sizeof(struct ln_gap *));
    gaps->list[at] = gap;
}

/* The index after the gaps from `first` on that begin before key, or with `touching` also at it. */
static size_t reach(const struct ln_gaps *gaps, size_t first, const char *key, size_t klen,
                    bool touching) {
    for (; first < gaps->count; first++) {
        const struct ln_range *r = &gaps->list[first]->range;
        int order = compare(r->from, r->from_len, key, klen);
        if (touching ? order > 0 : order >= 0)
            break;
    }
    return first;
}

bool ln_gaps_add(struct ln_gaps *gaps, const struct ln_range *range, uint64_t cost) {
    if (compare(range->from, range->from_len, range->to, range->to_len) >= 0)
        return false;
    size_t first = search(gaps, range->from, range->from_len, true);
    size_t end = reach(gaps, first, range->to, range->to_len, true);
    const struct ln_range *low = first < end ? &gaps->list[first]->range : range;
    const struct ln_range *high = first < end ? &gaps->list[end - 1]->range : range;
    if (compare(range->from, range->from_len, low->from, low->from_len) < 0)
        low = range;
    if (compare(range->to, range->to_len, high->to, high->to_len) > 0)
        high = range;
    uint64_t most = 0;
    for (size_t i = first; i < end; i++)
        most = gaps->list[i]->cost > most ? gaps->list[i]->cost : most;
    struct ln_gap *gap =
        gap_new(low->from, low->from_len, false, high->to, high->to_len, most + cost);
    if (!gap)
        return false;
    gap->used = true;
    drop(gaps, first, end);
    insert(gaps, gap);
    return first < end && (low == range || high == range);
}

void ln_gaps_extend(struct ln_gaps *gaps, const struct ln_range *range) {
    size_t first = search(gaps, range->from, range->from_len, true);
    if (reach(gaps, first, range->to, range->to_len, true) > first)
        (void)ln_gaps_add(gaps, range, DELETION_COST);
}

/* Takes out the keys from r->from to r->to; with `inclusive`, r->to as well. The parts that remain
 * are worth `price` splits less. */
static void cut(struct ln_gaps *gaps, const struct ln_range *r, bool inclusive, uint64_t price) {
    size_t first = search(gaps, r->from, r->from_len, false);
    size_t end = reach(gaps, first, r->to, r->to_len, inclusive);
    if (first == end)
        return;
    const struct ln_gap *low = gaps->list[first], *high = gaps->list[end - 1];
    struct ln_gap *left = NULL, *right = NULL;
    if (low->cost >= price)
        left = gap_new(low->range.from, low->range.from_len, false, r->from, r->from_len,
                       low->cost - price);
    if (high->cost >= price && r->to)
        right = gap_new(r->to, r->to_len, inclusive, high->range.to, high->range.to_len,
                        high->cost - price);
    drop(gaps, first, end);
    insert(gaps, left);
    insert(gaps, right);
}

void ln_gaps_remove(struct ln_gaps *gaps, const struct ln_range *range) {
    cut(gaps, range, false, 1);
}

void ln_gaps_remove_key(struct ln_gaps *gaps, const char *key, size_t klen) {
    key = klen ? key : "";
    cut(gaps, &(struct ln_range){.from = key, .from_len = klen, .to = key, .to_len = klen}, true,
        1);
}

void ln_gaps_write(struct ln_gaps *gaps, const struct ln_overlay_row *row) {
    char next[LN_GAP_MAX_KEY];
    const char *key = row->klen ? row->key : "";
    struct ln_range range = {.from = key, .from_len = row->klen, .to = key, .to_len = row->klen};
    if (gaps->count == 0)
        return;
    if (!row->deleted) {
        cut(gaps, &range, true, 0);
    } else if (row->klen < sizeof next) {
        range.to = memcpy(next, key, row->klen);
        next[range.to_len++] = 0;
        ln_gaps_extend(gaps, &range);
    }
}

const struct ln_range *ln_gaps_find(struct ln_gaps *gaps, const char *key, size_t klen,
                                    bool before) {
    size_t at = search(gaps, key, klen, before);
    if (at == gaps->count)
        return NULL;
    struct ln_gap *gap = gaps->list[at];
    int order = compare(gap->range.from, gap->range.from_len, key, klen);
    if (before ? order >= 0 : order > 0)
        return NULL;
    gap->used = true;
    return &gap->range;
}

uint64_t ln_gaps_cost(const struct ln_range *gap) {
    return ((const struct ln_gap *)gap)->cost;
}

void ln_gaps_clear(struct ln_gaps *gaps) {
    drop(gaps, 0, gaps->count);
    free(gaps->list);
    *gaps = (struct ln_gaps){0};
}
