#include "chunks.h"

#include "store.h"

#include <assert.h>
#include <errno.h>
#include <string.h>

#define IS_CHUNK ((uint64_t)1 << 63)

enum {
    WIDE = 128,
    NARROW = 16,
    MIDDLE = 2 + LN_PACKED_BYTES, /* of a target's bytes; in front of its entries are two more */
    MANY = 256,                   /* chunks that go with one mark for all of them */
};

static uint64_t width_of(uint64_t number) {
    return (number + LN_CHUNKS_NARROW / 2) / LN_CHUNKS_NARROW == LN_CHUNKS_WIDE / LN_CHUNKS_NARROW
               ? WIDE
               : NARROW;
}

static uint64_t start_of(uint64_t number) {
    return number & ~(width_of(number) - 1);
}

static uint64_t least(uint64_t a, uint64_t b) {
    return a < b ? a : b;
}

static uint64_t most(uint64_t a, uint64_t b) {
    return a > b ? a : b;
}

/* ---- rows */

void ln_chunks_begin(struct ln_chunks *c, struct ln_store *store, const char *prefix, size_t len) {
    assert(len <= LN_CHUNKS_PREFIX);
    c->store = store;
    c->prefix_len = len;
    memcpy(c->key, prefix, len);
    ln_value_release(&c->value);
    c->source.open = c->target.open = c->takes = false;
    c->detail.text[0] = '\0';
}

/* The length of the row's key, which is in c->key. */
static size_t set_key(struct ln_chunks *c, uint64_t number) {
    for (unsigned i = 0; i < LN_CHUNKS_NUMBER; i++)
        c->key[c->prefix_len + i] = (char)(number >> (56 - 8 * i));
    return c->prefix_len + LN_CHUNKS_NUMBER;
}

static int get_row(struct ln_chunks *c, uint64_t number) {
    size_t len = set_key(c, number);
    ln_value_release(&c->value);
    return ln_store_get(c->store, c->key, len, &c->detail, &c->value);
}

static int put_row(struct ln_chunks *c, uint64_t number, const char *value, size_t value_len) {
    size_t len = set_key(c, number);
    return ln_store_put(c->store, c->key, len, value, value_len);
}

static int delete_row(struct ln_chunks *c, uint64_t number) {
    size_t len = set_key(c, number);
    return ln_store_delete(c->store, c->key, len);
}

/* The entries of the chunk in c->value, and how many: 0 where it is damaged, so that its elements
 * are missing. */
static const char *entries_of(const struct ln_chunks *c, size_t *len, size_t *count) {
    *count = c->value.len > 2 ? (unsigned char)c->value.data[1] : 0;
    *len = *count > 0 ? c->value.len - 2 : 0;
    if (*count > WIDE || *len >= LN_PACKED_BYTES)
        *len = *count = 0;
    return c->value.data + 2;
}

/* ---- reading */

static int load_source(struct ln_chunks *c, uint64_t number) {
    struct ln_chunk_source *s = &c->source;
    uint64_t start = start_of(number);
    size_t len;
    if (s->open && s->start == start)
        return LN_OK;
    s->open = true;
    s->start = s->first = start;
    s->count = s->parsed = 0;
    int rc = get_row(c, IS_CHUNK | start);
    if (rc == -ENOENT)
        return LN_OK;
    if (rc != LN_OK)
        return rc;
    const char *entries = entries_of(c, &len, &s->count);
    if (s->count > 0)
        memcpy(s->bytes, entries, len);
    s->first = start + (unsigned char)c->value.data[0];
    s->rest = (struct ln_packed_reader){s->bytes, s->bytes + len};
    return LN_OK;
}

static bool is_in_source(const struct ln_chunks *c, uint64_t number) {
    return number - c->source.first < c->source.count;
}

int ln_chunks_get(struct ln_chunks *c, uint64_t number, struct ln_packed_piece *element) {
    struct ln_chunk_source *s = &c->source;
    int rc = load_source(c, number);
    if (rc != LN_OK)
        return rc;
    if (!is_in_source(c, number)) {
        rc = get_row(c, number);
        *element = (struct ln_packed_piece){c->value.data, c->value.len};
        return rc;
    }
    size_t at = (size_t)(number - s->first);
    while (s->parsed <= at && ln_packed_next(&s->rest, &s->pieces[s->parsed]))
        s->parsed++;
    if (s->parsed <= at)
        return -ENOENT;
    *element = s->pieces[at];
    return LN_OK;
}

int ln_chunks_walk(struct ln_chunks *c, uint64_t first, uint64_t count, bool reverse,
                   ln_chunks_fn *fn, void *arg) {
    struct ln_packed_piece element;
    int rc = LN_OK;
    for (uint64_t i = 0; rc == LN_OK && i < count; i++) {
        uint64_t number = reverse ? first - i : first + i;
        ln_store_count_work(c->store, 1, 0);
        rc = ln_chunks_get(c, number, &element);
        if (rc == LN_OK)
            rc = fn(arg, number, &element);
    }
    return rc;
}

/* ---- writing */

static int flush(struct ln_chunks *c) {
    struct ln_chunk_target *t = &c->target;
    bool changed = t->open && t->changed;
    t->open = false;
    if (!changed)
        return LN_OK;
    size_t len = set_key(c, IS_CHUNK | t->start);
    if (t->count == 0)
        return t->known && !t->there ? LN_OK : ln_store_delete(c->store, c->key, len);
    char *value = t->bytes + t->from - 2;
    value[0] = (char)(t->first - t->start);
    value[1] = (char)t->count;
    return (t->known && !t->there ? ln_store_put_new : ln_store_put)(c->store, c->key, len, value,
                                                                     t->to - t->from + 2);
}

/* Goes on with the chunk of a number: with what is in it, or with nothing. */
static int open_target(struct ln_chunks *c, uint64_t number, bool loads) {
    struct ln_chunk_target *t = &c->target;
    uint64_t start = start_of(number);
    size_t len;
    if (t->open && t->start == start)
        return LN_OK;
    int rc = flush(c);
    t->open = true;
    t->known = loads;
    t->there = false;
    t->changed = !loads;
    t->start = start;
    t->count = 0;
    t->from = t->to = MIDDLE;
    if (rc == LN_OK && loads)
        rc = get_row(c, IS_CHUNK | start);
    if (rc != LN_OK || !loads)
        return rc == -ENOENT ? LN_OK : rc;
    const char *entries = entries_of(c, &len, &t->count);
    t->there = true;
    t->first = start + (unsigned char)c->value.data[0];
    t->from = MIDDLE - len;
    if (len > 0)
        memcpy(t->bytes + t->from, entries, len);
    return LN_OK;
}

/* Into the open chunk, beside what is there. False: it does not fit. */
static bool add(struct ln_chunk_target *t, uint64_t number, const char *element, size_t len) {
    size_t size = ln_packed_size(len);
    if (len >= LN_PACKED_BYTES || t->to - t->from + size >= LN_PACKED_BYTES)
        return false;
    if (t->count == 0)
        t->first = number;
    if (number == t->first + t->count) {
        t->to = (size_t)(ln_packed_write(t->bytes + t->to, element, len) - t->bytes);
    } else if (number + 1 == t->first) {
        t->first = number;
        t->from -= size;
        (void)ln_packed_write(t->bytes + t->from, element, len);
    } else {
        return false;
    }
    t->count++;
    t->changed = true;
    return true;
}

/* Whether the element has got a row of its own: *single. */
static int write(struct ln_chunks *c, uint64_t number, const struct ln_packed_piece *element,
                 bool loads, bool *single) {
    int rc = open_target(c, number, loads);
    *single = rc != LN_OK || !add(&c->target, number, element->data, element->len);
    return rc == LN_OK && *single ? put_row(c, number, element->data, element->len) : rc;
}

int ln_chunks_push(struct ln_chunks *c, uint64_t number, const char *element, size_t len) {
    bool single;
    return write(c, number, &(struct ln_packed_piece){element, len}, true, &single);
}

int ln_chunks_end(struct ln_chunks *c) {
    int rc = flush(c);
    if (rc == LN_OK && c->takes)
        rc = delete_row(c, c->taken);
    c->takes = false;
    return rc;
}

int ln_chunks_set(struct ln_chunks *c, uint64_t number, const char *element, size_t len) {
    struct ln_packed_piece given = {element, len}, other;
    bool single;
    int rc = load_source(c, number);
    if (rc == LN_OK && !is_in_source(c, number))
        return put_row(c, number, element, len);
    uint64_t first = c->source.first, count = c->source.count;
    for (uint64_t n = first; rc == LN_OK && n < first + count; n++) {
        rc = ln_chunks_get(c, n, &other);
        if (rc == LN_OK)
            rc = write(c, n, n == number ? &given : &other, false, &single);
    }
    return rc == LN_OK ? ln_chunks_end(c) : rc;
}

/* ---- at the ends */

static void drop_first(struct ln_chunk_target *t, struct ln_packed_piece *element) {
    struct ln_packed_reader r = {t->bytes + t->from, t->bytes + t->to};
    if (!ln_packed_next(&r, element))
        *element = (struct ln_packed_piece){r.end, 0};
    t->from = (size_t)(r.at - t->bytes);
    t->first++;
    t->count--;
    t->changed = true;
}

/* All from `number` on. Gives the first one of them. */
static void drop_from(struct ln_chunk_target *t, uint64_t number, struct ln_packed_piece *element) {
    struct ln_packed_reader r = {t->bytes + t->from, t->bytes + t->to};
    size_t kept = (size_t)(number - t->first), i = 0;
    while (i < kept && ln_packed_next(&r, element))
        i++;
    t->to = (size_t)(r.at - t->bytes);
    t->count = kept;
    t->changed = true;
    if (!ln_packed_next(&r, element))
        *element = (struct ln_packed_piece){r.end, 0};
}

int ln_chunks_take(struct ln_chunks *c, uint64_t number, struct ln_packed_piece *element) {
    struct ln_chunk_target *t = &c->target;
    int rc = open_target(c, number, true);
    if (rc != LN_OK)
        return rc;
    if (t->count > 0 && number == t->first) {
        drop_first(t, element);
    } else if (number - t->first < t->count) {
        drop_from(t, number, element);
    } else {
        rc = get_row(c, number);
        *element = (struct ln_packed_piece){c->value.data, c->value.len};
        c->takes = rc == LN_OK;
        c->taken = number;
    }
    return rc;
}

/* Rows of whole chunks, from a start up to another one. */
static int delete_chunks(struct ln_chunks *c, uint64_t from, uint64_t to) {
    char past[sizeof c->key];
    int rc = LN_OK;
    for (uint64_t kind = 0; rc == LN_OK && kind < 2; kind++) {
        size_t len = set_key(c, kind * IS_CHUNK | to);
        memcpy(past, c->key, len);
        (void)set_key(c, kind * IS_CHUNK | from);
        rc = ln_store_delete_range(c->store, c->key, len, past, len);
    }
    return rc;
}

/* Those that are in one chunk's numbers. */
static int delete_some(struct ln_chunks *c, uint64_t first, uint64_t past) {
    struct ln_chunk_target *t = &c->target;
    struct ln_packed_piece element;
    int rc = open_target(c, first, true);
    for (uint64_t n = first; rc == LN_OK && n < past; n++) {
        if (t->count > 0 && n == t->first) {
            drop_first(t, &element);
        } else if (n - t->first < t->count) {
            uint64_t end = t->first + t->count;
            drop_from(t, n, &element);
            n = end - 1;
        } else {
            rc = delete_row(c, n);
        }
    }
    return rc;
}

int ln_chunks_delete(struct ln_chunks *c, uint64_t first, uint64_t count) {
    uint64_t past = first + count, width = width_of(first);
    int rc = LN_OK;
    while (rc == LN_OK && first < past) {
        uint64_t start = start_of(first), next = least(start + width, past);
        if (first == start && past - first >= MANY * width) {
            next = start_of(past);
            rc = delete_chunks(c, first, next);
        } else {
            rc = delete_some(c, first, next);
        }
        first = next;
    }
    return rc == LN_OK ? ln_chunks_end(c) : rc;
}

/* ---- in between: elements are read in one direction and written behind that, chunk by chunk. It
 * begins and ends where a chunk or the list does, so that each chunk is written as a whole. */

static int carry_one(struct ln_chunks *c, uint64_t from, uint64_t to) {
    struct ln_packed_piece element;
    bool single;
    int rc = ln_chunks_get(c, from, &element);
    bool was_single = !is_in_source(c, from);
    if (rc == LN_OK)
        rc = write(c, to, &element, false, &single);
    return rc == LN_OK && was_single && !(single && from == to) ? delete_row(c, from) : rc;
}

/* How many numbers from this one on, in steps, are from `first` to `last`. */
static uint64_t reach(uint64_t number, uint64_t step, uint64_t first, uint64_t last) {
    return step == 1 ? last - number + 1 : number - first + 1;
}

/* Those of the next ones that follow each other in one chunk and go into one, in one piece: *count,
 * at most as given; 0 where they do not fit so. */
static int carry_piece(struct ln_chunks *c, uint64_t from, uint64_t to, uint64_t step,
                       uint64_t *count) {
    struct ln_chunk_source *s = &c->source;
    struct ln_chunk_target *t = &c->target;
    struct ln_packed_piece element;
    uint64_t n = *count;
    *count = 0;
    int rc = load_source(c, from);
    if (rc != LN_OK || !is_in_source(c, from) || !t->open || t->count == 0 ||
        t->start != start_of(to) || to != (step == 1 ? t->first + t->count : t->first - 1))
        return rc;
    n = least(n, reach(from, step, s->first, s->first + s->count - 1));
    n = least(n, reach(to, step, t->start, t->start + width_of(to) - 1));
    uint64_t low = (step == 1 ? from : from - n + 1) - s->first, high = low + n - 1;
    rc = ln_chunks_get(c, s->first + high, &element);
    if (rc != LN_OK)
        return rc;
    const char *begin = low > 0 ? s->pieces[low - 1].data + s->pieces[low - 1].len : s->bytes;
    size_t size = (size_t)(element.data + element.len - begin);
    if (t->to - t->from + size >= LN_PACKED_BYTES)
        return LN_OK;
    t->from -= step == 1 ? 0 : size;
    memcpy(t->bytes + (step == 1 ? t->to : t->from), begin, size);
    t->to += step == 1 ? size : 0;
    t->first = step == 1 ? t->first : to - n + 1;
    t->count += n;
    *count = n;
    return LN_OK;
}

/* Carries elements to other numbers. */
static int carry(struct ln_chunks *c, uint64_t from, uint64_t to, uint64_t step, uint64_t count) {
    int rc = LN_OK;
    while (rc == LN_OK && count > 0) {
        uint64_t n = count;
        rc = carry_piece(c, from, to, step, &n);
        if (rc == LN_OK && n == 0) {
            n = 1;
            rc = carry_one(c, from, to);
        }
        count -= n;
        from += n * step;
        to += n * step;
    }
    return rc;
}

int ln_chunks_insert(struct ln_chunks *c, struct ln_chunks_list *list, uint64_t position,
                     const char *element, size_t len) {
    struct ln_packed_piece given = {element, len};
    uint64_t at = list->first + position, last = list->first + list->count - 1;
    uint64_t from, past, before, to,
        step; /* before: the first one that is read after it was written */
    bool up = position >= list->count / 2, single;
    int rc = LN_OK;
    if (up) {
        from = last;
        to = last + 1;
        step = UINT64_MAX;
        past = most(list->first, start_of(at)) - 1;
        before = at - 1;
    } else {
        from = list->first--;
        to = from - 1;
        step = 1;
        past = least(last, start_of(at - 1) + width_of(at) - 1) + 1;
        before = at;
    }
    list->count++;
    uint64_t moved = (before - from) * step, stays = (past - before) * step;
    rc = carry(c, from, to, step, moved);
    to += moved * step;
    if (rc == LN_OK)
        rc = write(c, to, &given, false, &single);
    if (rc == LN_OK)
        rc = carry(c, before, to + step, step, stays);
    return rc == LN_OK ? ln_chunks_end(c) : rc;
}

/* Closes gaps from one end: step 1 the last one, where the gaps are in order. */
static int close_gaps(struct ln_chunks *c, const struct ln_chunks_list *list,
                      const uint64_t *positions, size_t count, bool up) {
    uint64_t first = list->first, last = first + list->count - 1, width = width_of(first);
    uint64_t step = up ? 1 : UINT64_MAX, gap = first + positions[up ? 0 : count - 1];
    uint64_t from = up ? most(first, start_of(gap)) : least(last, start_of(gap) + width - 1);
    uint64_t end = up ? last : first, to = from;
    struct ln_packed_piece element;
    size_t closed = 0;
    int rc = LN_OK;
    for (uint64_t n = from; rc == LN_OK && n != end + step;) {
        uint64_t next =
            closed < count ? first + positions[up ? closed : count - 1 - closed] : end + step;
        uint64_t between = (next - n) * step;
        rc = carry(c, n, to, step, between);
        to += between * step;
        n = next;
        if (rc == LN_OK && closed++ < count) {
            rc = ln_chunks_get(c, n, &element);
            if (rc == LN_OK && !is_in_source(c, n))
                rc = delete_row(c, n);
            n += step;
        }
    }
    if (rc == LN_OK)
        rc = ln_chunks_end(c);
    /* The chunks that nothing has come to. */
    uint64_t start = start_of(to), past = start_of(end) + step * width;
    if (to != from && start == start_of(to - step))
        start += step * width;
    for (; rc == LN_OK && start != past; start += step * width)
        rc = delete_row(c, IS_CHUNK | start);
    return rc;
}

int ln_chunks_remove(struct ln_chunks *c, struct ln_chunks_list *list, const uint64_t *positions,
                     size_t count) {
    size_t left = 0;
    int rc = LN_OK;
    while (left < count && positions[left] < list->count / 2)
        left++;
    if (left < count)
        rc = close_gaps(c, list, positions + left, count - left, true);
    list->count -= count - left;
    c->source.open = false;
    if (rc == LN_OK && left > 0)
        rc = close_gaps(c, list, positions, left, false);
    list->first += left;
    list->count -= left;
    return rc;
}
