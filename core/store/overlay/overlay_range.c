/* The deleted ranges of an overlay, of which no two overlap. A new range is the latest write, so it
 * replaces what it covers and cuts off what reaches into it.
 *
 * They form a treap: a search tree that is also a heap of pseudo-random priorities, and therefore
 * has a logarithmic depth. Its nodes lie in one array and name each other by their numbers, so a
 * copy of the array is all that a rollback needs. */
#include "overlay.h"

#include "overlay_impl.h"
#include "status.h"

#include <errno.h>
#include <stdlib.h>
#include <string.h>

enum { NONE = 0 }; /* nodes are numbered from 1 */

struct ln_range_node {
    struct ln_range range; /* its seq is 0 in a free node */
    uint32_t left, right;  /* in a free node, `left` is the next free one */
};

int ln_key_compare(const void *a, size_t alen, const void *b, size_t blen) {
    size_t common = alen < blen ? alen : blen;
    int order = common ? memcmp(a, b, common) : 0;
    return order ? order : (alen > blen) - (alen < blen);
}

static bool ends_before(const struct ln_range *r, const void *key, size_t klen) {
    return r->to && ln_key_compare(r->to, r->to_len, key, klen) <= 0;
}

static bool begins_before(const struct ln_range *r, const void *key, size_t klen) {
    return !key || ln_key_compare(r->from, r->from_len, key, klen) < 0;
}

static struct ln_range_node *node_of(const struct ln_range_tree *t, uint32_t number) {
    return &t->nodes[number - 1];
}

/* The first range that does not end at or before key, or NULL. */
static struct ln_range *find(const struct ln_overlay *o, const void *key, size_t klen) {
    struct ln_range *found = NULL;
    for (uint32_t at = o->ranges.root; at != NONE;) {
        struct ln_range_node *node = node_of(&o->ranges, at);
        if (ends_before(&node->range, key, klen)) {
            at = node->right;
        } else {
            found = &node->range;
            at = node->left;
        }
    }
    return found;
}

static struct ln_range *covering(const struct ln_overlay *o, const void *key, size_t klen) {
    struct ln_range *r = find(o, key, klen);
    return r && ln_key_compare(r->from, r->from_len, key, klen) <= 0 ? r : NULL;
}

const struct ln_range *ln_overlay_covering(const struct ln_overlay *o, const void *key,
                                           size_t klen) {
    return covering(o, key, klen);
}

const struct ln_range *ln_overlay_range_from(const struct ln_overlay *o, const void *key,
                                             size_t klen) {
    return find(o, key, klen);
}

const struct ln_range *ln_overlay_next_range(const struct ln_overlay *o, const struct ln_range *r) {
    if (!r)
        return find(o, "", 0);
    return r->to ? find(o, r->to, r->to_len) : NULL;
}

void ln_overlay_ranges_changed(const struct ln_overlay *o, const struct ln_overlay_changes *to) {
    for (uint32_t i = 0; o->ranges_saved && i < o->ranges.used; i++)
        if (o->ranges.nodes[i].range.seq > o->mark)
            to->range(to->arg, &o->ranges.nodes[i].range);
}

void ln_overlay_ranges_written(struct ln_overlay *o, const void *key, size_t klen) {
    struct ln_range *r = covering(o, key, klen);
    if (r)
        r->written = true;
}

/* ---- the tree */

/* The finalizer of MurmurHash3. */
static uint32_t priority(uint32_t number) {
    number = (number ^ number >> 16) * 0x85EBCA6BU;
    number = (number ^ number >> 13) * 0xC2B2AE35U;
    return number ^ number >> 16;
}

/* Joins two subtrees. REQUIRES: all ranges of `low` come before those of `high`. */
static uint32_t join(struct ln_range_tree *t, uint32_t low, uint32_t high) {
    uint32_t root = NONE, *link = &root;
    while (low != NONE && high != NONE) {
        if (priority(low) > priority(high)) {
            *link = low;
            link = &node_of(t, low)->right;
            low = *link;
        } else {
            *link = high;
            link = &node_of(t, high)->left;
            high = *link;
        }
    }
    *link = low != NONE ? low : high;
    return root;
}

typedef bool precedes_fn(const struct ln_range *r, const void *key, size_t klen);

/* Takes the ranges that precede key out of the subtree *rest, and returns them as a subtree. */
static uint32_t split(struct ln_range_tree *t, uint32_t *rest, precedes_fn *precedes,
                      const void *key, size_t klen) {
    uint32_t taken = NONE, *link = &taken;
    while (*rest != NONE) {
        struct ln_range_node *node = node_of(t, *rest);
        if (precedes(&node->range, key, klen)) {
            *link = *rest;
            link = &node->right;
            *rest = node->right;
        } else {
            rest = &node->left;
        }
    }
    *link = NONE;
    return taken;
}

/* REQUIRES: the subtree is not empty. */
static struct ln_range outermost(const struct ln_range_tree *t, uint32_t at, bool is_last) {
    const struct ln_range_node *node = NULL;
    do {
        node = node_of(t, at);
        at = is_last ? node->right : node->left;
    } while (at != NONE);
    return node->range;
}

static void drop(struct ln_overlay *o, uint32_t at) {
    while (at != NONE) {
        struct ln_range_node *node = node_of(&o->ranges, at);
        uint32_t right = node->right;
        drop(o, node->left);
        *node = (struct ln_range_node){.left = o->ranges.free};
        o->ranges.free = at;
        o->range_count--;
        at = right;
    }
}

/* Adds a range behind those of a subtree, and returns its new root. REQUIRES: room. */
static uint32_t append(struct ln_overlay *o, uint32_t root, const struct ln_range *range) {
    struct ln_range_tree *t = &o->ranges;
    uint32_t number = t->free;
    if (number == NONE)
        number = ++t->used;
    else
        t->free = node_of(t, number)->left;
    *node_of(t, number) = (struct ln_range_node){.range = *range};
    o->range_count++;
    return join(t, root, number);
}

/* ---- changes */

static int reserve(struct ln_range_tree *t, size_t need) {
    if (need <= t->cap)
        return LN_OK;
    struct ln_range_node *more =
        need > UINT32_MAX / 2 ? NULL : reallocarray(t->nodes, need * 2, sizeof *more);
    if (!more)
        return -ENOMEM;
    t->nodes = more;
    t->cap = (uint32_t)need * 2;
    return LN_OK;
}

/* REQUIRES: `to` has room. */
static void copy_tree(struct ln_range_tree *to, const struct ln_range_tree *from) {
    if (from->used > 0)
        memcpy(to->nodes, from->nodes, from->used * sizeof *from->nodes);
    to->used = from->used;
    to->root = from->root;
    to->free = from->free;
}

/* The first change since the mark keeps the ranges as they were, for rollback. Their keys lie in
 * the arena, below the mark. */
static int save(struct ln_overlay *o) {
    if (o->ranges_saved)
        return LN_OK;
    if (reserve(&o->saved_ranges, o->ranges.used) != LN_OK)
        return -ENOMEM;
    copy_tree(&o->saved_ranges, &o->ranges);
    o->saved_count = o->range_count;
    o->ranges_saved = true;
    return LN_OK;
}

void ln_overlay_ranges_restore(struct ln_overlay *o) {
    if (!o->ranges_saved)
        return;
    copy_tree(&o->ranges, &o->saved_ranges); /* there is room: it had them before */
    o->range_count = o->saved_count;
}

void ln_overlay_ranges_clear(struct ln_overlay *o) {
    copy_tree(&o->ranges, &(struct ln_range_tree){0});
    o->range_count = 0;
}

static const char *copy(struct ln_overlay *o, const void *key, size_t klen) {
    char *to = ln_overlay_alloc(o, klen + 1);
    if (to && klen)
        memcpy(to, key, klen);
    return to;
}

/* REQUIRES: room for two more ranges. */
static void insert(struct ln_overlay *o, const struct ln_range *range) {
    struct ln_range_tree *t = &o->ranges;
    uint32_t high = t->root;
    uint32_t low = split(t, &high, ends_before, range->from, range->from_len);
    uint32_t overlapped = split(t, &high, begins_before, range->to, range->to_len);
    struct ln_range first = overlapped != NONE ? outermost(t, overlapped, false) : *range;
    struct ln_range last = overlapped != NONE ? outermost(t, overlapped, true) : *range;
    drop(o, overlapped);
    if (begins_before(&first, range->from, range->from_len)) {
        first.to = range->from;
        first.to_len = range->from_len;
        low = append(o, low, &first);
    }
    low = append(o, low, range);
    if (range->to && !ends_before(&last, range->to, range->to_len)) {
        last.from = range->to;
        last.from_len = range->to_len;
        low = append(o, low, &last);
    }
    t->root = join(t, low, high);
}

/* A range between those that are there. */
static int insert_gap(struct ln_overlay *o, const struct ln_range *gap) {
    struct ln_range range = *gap;
    if (reserve(&o->ranges, o->range_count + 2) != LN_OK)
        return -ENOMEM;
    range.from = copy(o, gap->from, gap->from_len);
    range.to = gap->to ? copy(o, gap->to, gap->to_len) : NULL;
    if (!range.from || (gap->to && !range.to))
        return -ENOMEM;
    insert(o, &range);
    return LN_OK;
}

int ln_overlay_delete_range_below(struct ln_overlay *o, const struct ln_range *range) {
    struct ln_range rest = *range;
    rest.seq = 0; /* writes begin with 1 */
    rest.written = true;
    if (save(o) != LN_OK)
        return -ENOMEM;
    o->version++;
    for (;;) {
        if (rest.to && ln_key_compare(rest.from, rest.from_len, rest.to, rest.to_len) >= 0)
            return LN_OK;
        struct ln_range gap = rest;
        const struct ln_range *r = find(o, rest.from, rest.from_len);
        if (r && rest.to && ln_key_compare(r->from, r->from_len, rest.to, rest.to_len) >= 0)
            r = NULL;
        if (r) {
            gap.to = r->from;
            gap.to_len = r->from_len;
        }
        const struct ln_range next = r ? *r : rest;
        if (!gap.to || ln_key_compare(gap.from, gap.from_len, gap.to, gap.to_len) < 0)
            if (insert_gap(o, &gap) != LN_OK)
                return -ENOMEM;
        if (!r || !next.to)
            return LN_OK;
        rest.from = next.to;
        rest.from_len = next.to_len;
    }
}

int ln_overlay_delete_range(struct ln_overlay *o, const void *from, size_t from_len, const void *to,
                            size_t to_len) {
    if (to && ln_key_compare(from, from_len, to, to_len) >= 0)
        return LN_OK;
    struct ln_range range = {.from_len = from_len, .to_len = to ? to_len : 0};
    if (reserve(&o->ranges, o->range_count + 2) != LN_OK || save(o) != LN_OK)
        return -ENOMEM;
    range.from = copy(o, from, from_len);
    range.to = to ? copy(o, to, to_len) : NULL;
    if (!range.from || (to && !range.to))
        return -ENOMEM;
    range.seq = o->range_seq = ++o->seq;
    insert(o, &range);
    o->version++;
    return LN_OK;
}
