/* The directory has two levels: an array of nodes, each an array of entries. An entry has the first
 * bytes of its page's first key, so that a search rarely reads a page. */
#include "range_cache.h"

#include "status.h"

#include <assert.h>
#include <endian.h>
#include <errno.h>
#include <stdlib.h>
#include <string.h>

enum {
    NODE_ENTRIES = 64,
    HEAD_WORDS = 3,
    PAGE_BYTES = 3072, /* of a full page, unless that is fewer than MIN_ROWS */
    MIN_ROWS = 16,
    DRAFT_BYTES = (MIN_ROWS + 1) * LN_RANGE_MAX_ROW,
    SPARE_BYTES = 96,
    SEEK_CREDIT = 32, /* a seek in the engine costs as much as so many writes to a page */
    MAX_GARBAGE = 1 << 16,
    ADMISSION = 8, /* a full cache takes one page in so many */
};

unsigned ln_range_page_rows = 128;

struct entry {
    uint64_t head[HEAD_WORDS]; /* big-endian, padded with zeros */
    struct ln_range_page *page;
};

struct ln_range_node {
    size_t count;
    struct entry entries[NODE_ENTRIES];
};

/* ---- the directory. A place is the number of pages before it, so it may lie at a node's end */

static struct entry entry_of(const char *key, size_t klen, struct ln_range_page *page) {
    struct entry e = {.page = page};
    if (klen >= sizeof e.head)
        memcpy(e.head, key, sizeof e.head);
    else if (klen > 0)
        memcpy(e.head, key, klen);
    for (size_t i = 0; i < HEAD_WORDS; i++)
        e.head[i] = be64toh(e.head[i]);
    return e;
}

struct probe {
    struct entry entry;
    const char *key; /* NULL: the end of all keys */
    size_t klen;
    bool before;
};

static bool precedes(const struct entry *e, const struct probe *p) {
    if (!p->key)
        return true;
    for (size_t i = 0; i < HEAD_WORDS; i++)
        if (e->head[i] != p->entry.head[i])
            return e->head[i] < p->entry.head[i];
    int order = ln_key_compare(e->page->range.from, e->page->range.from_len, p->key, p->klen);
    return p->before ? order < 0 : order <= 0;
}

/* The place after the pages that begin at or before key; with `before`, not at it. */
static struct ln_range_place search(const struct ln_range_cache *c, const char *key, size_t klen,
                                    bool before) {
    const struct probe probe = {entry_of(key, key ? klen : 0, NULL), key, klen, before};
    size_t low = 0, high = c->count;
    while (low < high) {
        size_t middle = low + (high - low) / 2;
        if (precedes(&c->nodes[middle]->entries[0], &probe))
            low = middle + 1;
        else
            high = middle;
    }
    if (low == 0)
        return (struct ln_range_place){0, 0};
    struct ln_range_place place = {low - 1, 1};
    const struct ln_range_node *node = c->nodes[place.node];
    for (high = node->count; place.entry < high;) {
        size_t middle = place.entry + (high - place.entry) / 2;
        if (precedes(&node->entries[middle], &probe))
            place.entry = middle + 1;
        else
            high = middle;
    }
    return place;
}

/* REQUIRES: the place is a result of search. */
static struct ln_range_page *page_before(const struct ln_range_cache *c, struct ln_range_place p) {
    return p.entry > 0 ? c->nodes[p.node]->entries[p.entry - 1].page : NULL;
}

static struct ln_range_page *page_after(const struct ln_range_cache *c, struct ln_range_place p) {
    if (p.node < c->count && p.entry >= c->nodes[p.node]->count)
        p = (struct ln_range_place){p.node + 1, 0};
    /* NOLINTNEXTLINE(clang-analyzer-unix.Malloc): a page leaves its entry before it is freed */
    return p.node < c->count ? c->nodes[p.node]->entries[p.entry].page : NULL;
}

/* An empty node at that index. */
static bool add_node(struct ln_range_cache *c, size_t at) {
    if (c->count == c->capacity) {
        size_t capacity = c->capacity ? 2 * c->capacity : 8;
        struct ln_range_node **nodes = reallocarray(c->nodes, capacity, sizeof(void *));
        if (!nodes)
            return false;
        c->nodes = nodes;
        c->capacity = capacity;
    }
    struct ln_range_node *node = malloc(sizeof *node);
    if (!node)
        return false;
    node->count = 0;
    memmove(c->nodes + at + 1, c->nodes + at, (c->count++ - at) * sizeof(void *));
    c->nodes[at] = node;
    c->bytes += sizeof *node;
    return true;
}

/* Makes room for an entry at the place, which may move. */
static bool reserve(struct ln_range_cache *c, struct ln_range_place *p) {
    enum { HALF = NODE_ENTRIES / 2 };
    if (c->count == 0)
        return add_node(c, 0);
    if (c->nodes[p->node]->count < NODE_ENTRIES)
        return true;
    if (!add_node(c, p->node + 1))
        return false;
    struct ln_range_node *left = c->nodes[p->node], *right = c->nodes[p->node + 1];
    memcpy(right->entries, left->entries + HALF, HALF * sizeof(struct entry));
    left->count = right->count = HALF;
    if (p->entry > HALF)
        *p = (struct ln_range_place){p->node + 1, p->entry - HALF};
    return true;
}

/* Takes a page that overlaps no other, or NULL. */
static void insert(struct ln_range_cache *c, struct ln_range_page *page) {
    if (!page)
        return;
    struct ln_range_place p = search(c, page->range.from, page->range.from_len, false);
    if (!reserve(c, &p)) {
        free(page);
        return;
    }
    struct ln_range_node *node = c->nodes[p.node];
    struct entry *e = node->entries + p.entry;
    memmove(e + 1, e, (node->count++ - p.entry) * sizeof *e);
    *e = entry_of(page->range.from, page->range.from_len, page);
    c->bytes += sizeof *page + page->size;
    c->version++;
}

static void drop(struct ln_range_cache *c, struct ln_range_page *page) {
    struct ln_range_place p = search(c, page->range.from, page->range.from_len, false);
    struct ln_range_node *node = c->nodes[p.node];
    assert(page_before(c, p) == page);
    struct entry *e = node->entries + p.entry;
    memmove(e - 1, e, (node->count-- - p.entry) * sizeof *e);
    if (node->count == 0) {
        memmove(c->nodes + p.node, c->nodes + p.node + 1, (--c->count - p.node) * sizeof(void *));
        c->bytes -= sizeof *node;
        free(node);
    }
    c->bytes -= sizeof *page + page->size;
    c->version++;
    free(page);
}

static void evict(struct ln_range_cache *c) {
    while (c->bytes > c->limit) {
        struct ln_range_place *hand = &c->hand;
        if (hand->node < c->count && hand->entry >= c->nodes[hand->node]->count)
            *hand = (struct ln_range_place){hand->node + 1, 0};
        if (hand->node >= c->count)
            *hand = (struct ln_range_place){0, 0};
        struct ln_range_page *page = page_after(c, *hand);
        if (page->is_recent) {
            page->is_recent = false;
            hand->entry++;
        } else {
            drop(c, page);
        }
    }
}

void ln_range_cache_shrink(struct ln_range_cache *cache, size_t limit) {
    cache->limit = limit;
    evict(cache);
}

/* ---- reading */

/* Whether the page goes on past key; with `before`, up to it. */
static bool reaches(const struct ln_range_page *page, const char *key, size_t klen, bool before) {
    if (!page->range.to || !key)
        return !page->range.to;
    int order = ln_key_compare(page->range.to, page->range.to_len, key, klen);
    return before ? order >= 0 : order > 0;
}

struct ln_range_page *ln_range_cache_find(const struct ln_range_cache *cache, const char *key,
                                          size_t klen, bool before,
                                          const struct ln_range_page **nearest) {
    struct ln_range_place place = search(cache, key, klen, before);
    struct ln_range_page *page = page_before(cache, place);
    if (page && reaches(page, key, klen, before))
        return page;
    if (nearest)
        *nearest = before ? page : page_after(cache, place);
    return NULL;
}

void ln_range_cache_hit(struct ln_range_page *page) {
    page->is_recent = true;
    page->credit = page->count + page->garbage + SEEK_CREDIT;
}

int ln_range_cache_get(const struct ln_range_cache *cache, const char *key, size_t klen,
                       char **value, size_t *len) {
    struct ln_range_page *page = klen ? ln_range_cache_find(cache, key, klen, false, NULL) : NULL;
    bool found;
    if (!page)
        return -EAGAIN;
    ln_range_cache_hit(page);
    unsigned at = ln_range_page_search(page, key, klen, &found);
    if (!found)
        return -ENOENT;
    struct ln_overlay_row row = ln_range_page_row(page, at);
    *value = malloc(row.vlen + 1);
    if (!*value)
        return -EAGAIN;
    memcpy(*value, row.value, row.vlen);
    *len = row.vlen;
    return LN_OK;
}

size_t ln_range_cache_count(const struct ln_range_cache *cache, const struct ln_range *range,
                            uint64_t *count) {
    struct ln_range_place place = search(cache, range->from, range->from_len, false);
    struct ln_range_page *first = page_before(cache, place), *page = first;
    uint64_t rows = 0;
    size_t pages = 1;
    if (!page || !reaches(page, range->from, range->from_len, false))
        return 0;
    while (!reaches(page, range->to, range->to_len, true)) {
        struct ln_range_page *next = page_after(cache, place);
        if (!next || !reaches(page, next->range.from, next->range.from_len, true))
            return 0;
        ln_range_cache_hit(page);
        rows += page->count;
        page = next;
        pages++;
        if (place.entry++ == cache->nodes[place.node]->count)
            place = (struct ln_range_place){place.node + 1, 1};
    }
    ln_range_cache_hit(page);
    *count = rows + ln_range_page_rank(page, range->to, range->to_len) -
             ln_range_page_rank(first, range->from, range->from_len);
    return pages;
}

/* ---- new pages */

static bool is_full(size_t rows, size_t bytes) {
    return rows >= ln_range_page_rows || (rows >= MIN_ROWS && bytes >= PAGE_BYTES);
}

static struct ln_range_slice all_of(const struct ln_range_page *page) {
    return (struct ln_range_slice){page, 0, page->count};
}

/* A page that takes over what the cache knows of the slices' pages. */
static struct ln_range_page *rebuild(const struct ln_range *range,
                                     const struct ln_range_slice *slices, size_t count,
                                     size_t spare) {
    struct ln_range_page *page = ln_range_page_new(range, slices, count, spare + SPARE_BYTES);
    for (size_t i = 0; page && i < count; i++) {
        const struct ln_range_page *old = slices[i].page;
        page->credit = old->credit > page->credit ? old->credit : page->credit;
        page->garbage = old->garbage > page->garbage ? old->garbage : page->garbage;
        page->is_recent |= old->is_recent;
    }
    return page;
}

/* Makes a page of the source's rows, together with the adjacent pages if they fit. The source is
 * the draft, or the page with that range, which is replaced. */
static void consolidate(struct ln_range_cache *c, struct ln_range_page *source,
                        struct ln_range range) {
    struct ln_range_page *left = ln_range_cache_find(c, range.from, range.from_len, true, NULL);
    struct ln_range_page *right =
        range.to ? ln_range_cache_find(c, range.to, range.to_len, false, NULL) : NULL;
    struct ln_range_page *parts[] = {left, source, right};
    struct ln_range_slice slices[3];
    size_t count = 0, rows = source->count, bytes = source->live;
    for (size_t i = 0; i < 3; i++) {
        struct ln_range_page *part = parts[i];
        if (!part || (part != source && is_full(rows + part->count, bytes + part->live))) {
            parts[i] = NULL;
            continue;
        }
        slices[count++] = all_of(part);
        rows += part != source ? part->count : 0;
        bytes += part != source ? part->live : 0;
    }
    if (parts[0]) {
        range.from = left->range.from;
        range.from_len = left->range.from_len;
    }
    if (parts[2]) {
        range.to = right->range.to;
        range.to_len = right->range.to_len;
    }
    struct ln_range_page *page = rebuild(&range, slices, count, 0);
    for (size_t i = 0; page && i < 3; i++)
        if (parts[i] && parts[i] != c->draft)
            drop(c, parts[i]);
    insert(c, page);
    evict(c);
}

bool ln_range_cache_begin(struct ln_range_cache *cache) {
    if (cache->limit < sizeof(struct ln_range_node) + PAGE_BYTES ||
        (cache->bytes + PAGE_BYTES > cache->limit && ++cache->refused % ADMISSION != 0))
        return false;
    if (!cache->draft)
        cache->draft = ln_range_page_new(&(struct ln_range){.from = ""}, NULL, 0, DRAFT_BYTES);
    if (cache->draft)
        ln_range_page_clear(cache->draft);
    return cache->draft != NULL;
}

bool ln_range_cache_add(struct ln_range_cache *cache, const struct ln_overlay_row *row,
                        bool before) {
    struct ln_range_page *draft = cache->draft;
    bool fits = ln_range_page_insert(draft, before ? 0 : draft->count, row);
    assert(fits);
    return fits && !is_full(draft->count, draft->live);
}

void ln_range_cache_commit(struct ln_range_cache *cache, const struct ln_range *range) {
    if (range->from_len > LN_RANGE_MAX_ROW + 1 || range->to_len > LN_RANGE_MAX_ROW + 1)
        return;
    cache->draft->credit = cache->draft->count + SEEK_CREDIT;
    cache->draft->is_recent = true;
    consolidate(cache, cache->draft, *range);
}

/* ---- writing */

/* Replaces a page by one or two that have space for a row of that size, or by none. */
static void enlarge(struct ln_range_cache *c, struct ln_range_page *page, size_t size) {
    char middle[LN_RANGE_MAX_ROW];
    struct ln_range low = page->range, high = page->range;
    struct ln_range_slice first = all_of(page), second = first;
    struct ln_range_page *right = NULL;
    size_t spare = size + page->live / 4;
    if (is_full(page->count, page->live) && page->count >= 2) {
        first.end = second.first = page->count / 2;
        struct ln_overlay_row row = ln_range_page_row(page, second.first);
        memcpy(middle, page->range.from, page->shared);
        memcpy(middle + page->shared, row.key, row.klen);
        low.to = high.from = middle;
        low.to_len = high.from_len = page->shared + row.klen;
        right = rebuild(&high, &second, 1, spare);
    }
    struct ln_range_page *left = rebuild(&low, &first, 1, spare);
    drop(c, page);
    insert(c, left);
    insert(c, right);
}

/* A row is deleted, and reading the page again would pass both it and its tombstone. */
static void count_deletion(struct ln_range_page *page) {
    if (page->garbage < MAX_GARBAGE)
        page->garbage += 2;
}

static void after_deletion(struct ln_range_cache *c, struct ln_range_page *page) {
    if (page->size - page->slots > 4 * (page->live + SPARE_BYTES))
        consolidate(c, page, page->range);
}

void ln_range_cache_write(struct ln_range_cache *cache, const struct ln_overlay_row *row) {
    const char *key = row->key;
    struct ln_range_page *page = ln_range_cache_find(cache, key, row->klen, false, NULL);
    bool found;
    if (!page)
        return;
    if (page->credit == 0 || row->klen + row->vlen > LN_RANGE_MAX_ROW) {
        drop(cache, page);
        return;
    }
    if (row->deleted)
        count_deletion(page);
    else
        page->credit--;
    cache->version++;
    unsigned at = ln_range_page_search(page, key, row->klen, &found);
    if (found)
        ln_range_page_remove(page, at);
    if (row->deleted) {
        after_deletion(cache, page);
    } else if (!ln_range_page_insert(page, at, row)) {
        enlarge(cache, page, ln_range_row_size(row->klen, row->vlen));
        page = ln_range_cache_find(cache, key, row->klen, false, NULL);
        if (page &&
            !ln_range_page_insert(page, ln_range_page_search(page, key, row->klen, NULL), row))
            drop(cache, page);
        evict(cache);
    }
}

static struct ln_range_page *page_at_end(const struct ln_range_cache *c, const struct ln_range *r,
                                         bool upper) {
    if (upper)
        return ln_range_cache_find(c, r->to, r->to_len, true, NULL);
    return ln_range_cache_find(c, r->from, r->from_len, false, NULL);
}

/* Removes the rows of a range from the page at one of its ends, if that page reaches beyond the
 * range. Returns the page, or NULL. */
static const struct ln_range_page *trim(struct ln_range_cache *c, const struct ln_range *r,
                                        bool upper) {
    struct ln_range_page *page = page_at_end(c, r, upper);
    if (!page)
        return NULL;
    bool below = ln_key_compare(page->range.from, page->range.from_len, r->from, r->from_len) < 0;
    bool above = r->to && reaches(page, r->to, r->to_len, false);
    if (!below && !above)
        return NULL;
    unsigned first = below ? ln_range_page_rank(page, r->from, r->from_len) : 0;
    unsigned end = above ? ln_range_page_rank(page, r->to, r->to_len) : page->count;
    while (end > first) {
        ln_range_page_remove(page, --end);
        count_deletion(page);
    }
    c->version++;
    return page;
}

void ln_range_cache_delete(struct ln_range_cache *cache, const struct ln_range *deleted) {
    struct ln_range range = *deleted;
    range.from = range.from_len ? range.from : "";
    if (range.to && ln_key_compare(range.from, range.from_len, range.to, range.to_len) >= 0)
        return;
    const struct ln_range_page *low = trim(cache, &range, false), *high = trim(cache, &range, true);
    struct ln_range between = range;
    if (low) {
        between.from = low->range.to;
        between.from_len = low->range.to_len;
    }
    if (high) {
        between.to = high->range.from;
        between.to_len = high->range.from_len;
    }
    if (!low || low != high)
        ln_range_cache_forget(cache, &between);
    for (int upper = 0; upper < 2; upper++) {
        struct ln_range_page *page = page_at_end(cache, &range, upper);
        if (page)
            after_deletion(cache, page);
    }
}

void ln_range_cache_forget_key(struct ln_range_cache *cache, const char *key, size_t klen) {
    struct ln_range_page *page = ln_range_cache_find(cache, klen ? key : "", klen, false, NULL);
    if (page)
        drop(cache, page);
}

void ln_range_cache_forget(struct ln_range_cache *cache, const struct ln_range *range) {
    const char *from = range->from_len ? range->from : "";
    for (;;) {
        struct ln_range_page *page =
            page_before(cache, search(cache, range->to, range->to_len, true));
        if (!page || !reaches(page, from, range->from_len, false))
            return;
        drop(cache, page);
    }
}

void ln_range_cache_free(struct ln_range_cache *cache) {
    ln_range_cache_forget(cache, &(struct ln_range){.from = ""});
    free(cache->nodes);
    free(cache->draft);
    *cache = (struct ln_range_cache){0};
}
