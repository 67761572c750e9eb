#include "range_page.h"

#include "prefetch.h"

#include <assert.h>
#include <stdlib.h>
#include <string.h>

enum { SLOT = sizeof(uint16_t), HEAD = 2 * sizeof(uint16_t), CACHE_LINE = 64, PREFETCH = 4096 };

static unsigned load(const char *at) {
    uint16_t n;
    memcpy(&n, at, sizeof n);
    return n;
}

static void store(char *at, size_t n) {
    memcpy(at, &(uint16_t){(uint16_t)n}, sizeof(uint16_t));
}

static char *append(char *at, const char *data, size_t len) {
    if (len > 0)
        memcpy(at, data, len);
    return at + len;
}

size_t ln_range_row_size(size_t klen, size_t vlen) {
    return SLOT + HEAD + klen + vlen;
}

struct ln_overlay_row ln_range_page_row(const struct ln_range_page *page, unsigned i) {
    assert(i < page->count);
    const char *row = page->bytes + load(page->bytes + page->slots + (size_t)i * SLOT);
    size_t klen = load(row);
    return (struct ln_overlay_row){row + HEAD, klen, row + HEAD + klen, load(row + SLOT), false};
}

unsigned ln_range_page_search(const struct ln_range_page *page, const char *key, size_t klen,
                              bool *found) {
    unsigned low = 0, high = page->count;
    int order = 1;
    assert(klen >= page->shared);
    for (unsigned at = 0; at < page->size && at < PREFETCH; at += CACHE_LINE)
        ln_prefetch(page->bytes + at); /* else each step waits for its own miss */
    while (low < high && order != 0) {
        unsigned middle = low + (high - low) / 2;
        struct ln_overlay_row row = ln_range_page_row(page, middle);
        order = ln_key_compare(row.key, row.klen, key + page->shared, klen - page->shared);
        if (order > 0)
            high = middle;
        else
            low = middle + (order < 0);
    }
    if (found)
        *found = order == 0;
    return low;
}

unsigned ln_range_page_rank(const struct ln_range_page *page, const char *key, size_t klen) {
    const struct ln_range *r = &page->range;
    if (r->to && klen == r->to_len && memcmp(key, r->to, klen) == 0)
        return page->count;
    if (klen == r->from_len && memcmp(key, r->from, klen) == 0)
        return 0;
    return ln_range_page_search(page, key, klen, NULL);
}

/* The whole key is `prefix`, followed by the row's key. */
static bool insert(struct ln_range_page *page, unsigned i, const char *prefix, size_t prefix_len,
                   const struct ln_overlay_row *row) {
    size_t cut = page->shared < prefix_len ? page->shared : prefix_len;
    size_t klen = prefix_len + row->klen - page->shared, size = ln_range_row_size(klen, row->vlen);
    if (page->slots + (size_t)page->count * SLOT + size > page->heap)
        return false;
    char *slot = page->bytes + page->slots + (size_t)i * SLOT;
    page->heap -= (unsigned)size - SLOT;
    memmove(slot + SLOT, slot, (size_t)(page->count - i) * SLOT);
    store(slot, page->heap);
    char *at = page->bytes + page->heap;
    store(at, klen);
    store(at + SLOT, row->vlen);
    at = append(at + HEAD, prefix + cut, prefix_len - cut);
    at = append(at, row->key + (page->shared - cut), row->klen - (page->shared - cut));
    (void)append(at, row->value, row->vlen);
    page->count++;
    page->live += (unsigned)size;
    return true;
}

bool ln_range_page_insert(struct ln_range_page *page, unsigned i,
                          const struct ln_overlay_row *row) {
    return insert(page, i, "", 0, row);
}

void ln_range_page_remove(struct ln_range_page *page, unsigned i) {
    struct ln_overlay_row row = ln_range_page_row(page, i);
    char *slot = page->bytes + page->slots + (size_t)i * SLOT;
    page->live -= (unsigned)ln_range_row_size(row.klen, row.vlen);
    memmove(slot, slot + SLOT, (size_t)(--page->count - i) * SLOT);
}

void ln_range_page_clear(struct ln_range_page *page) {
    page->count = page->live = 0;
    page->heap = page->size;
}

static unsigned shared_bytes(const struct ln_range *r) {
    unsigned n = 0;
    while (r->to && n < r->from_len && n < r->to_len && r->from[n] == r->to[n])
        n++;
    return n;
}

static size_t slice_size(const struct ln_range_slice *slice, unsigned shared) {
    size_t size = 0;
    for (unsigned i = slice->first; i < slice->end; i++) {
        struct ln_overlay_row row = ln_range_page_row(slice->page, i);
        size += ln_range_row_size(slice->page->shared + row.klen - shared, row.vlen);
    }
    return size;
}

static void append_slice(struct ln_range_page *page, const struct ln_range_slice *slice) {
    for (unsigned i = slice->first; i < slice->end; i++) {
        struct ln_overlay_row row = ln_range_page_row(slice->page, i);
        (void)insert(page, page->count, slice->page->range.from, slice->page->shared, &row);
    }
}

struct ln_range_page *ln_range_page_new(const struct ln_range *range,
                                        const struct ln_range_slice *slices, size_t count,
                                        size_t spare) {
    unsigned shared = shared_bytes(range);
    size_t to_len = range->to ? range->to_len : 0, ends = range->from_len + to_len;
    size_t size = ends + spare;
    for (size_t i = 0; i < count; i++)
        size += slice_size(&slices[i], shared);
    struct ln_range_page *page = size <= UINT16_MAX ? malloc(sizeof *page + size) : NULL;
    if (!page)
        return NULL;
    *page = (struct ln_range_page){
        .shared = shared, .size = (unsigned)size, .slots = (unsigned)ends, .heap = (unsigned)size};
    char *to = append(page->bytes, range->from, range->from_len);
    (void)append(to, range->to, to_len);
    page->range = (struct ln_range){.from = page->bytes,
                                    .from_len = range->from_len,
                                    .to = range->to ? to : NULL,
                                    .to_len = to_len};
    for (size_t i = 0; i < count; i++)
        append_slice(page, &slices[i]);
    return page;
}
