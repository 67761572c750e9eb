#include "buffer.h"

#include "pages.h"
#include "status.h"

#include <assert.h>
#include <errno.h>
#include <stdint.h>
#include <stdlib.h>
#include <string.h>

enum {
    FIRST_CAP = 960, /* glibc is slower for blocks from 1 KiB */
    SLACK = 1024, /* behind a long piece there is often a short one, for which it would be moved */
    PIECE = 1 << 20, /* of a tight queue that is in two places while it moves */
};

void ln_buffer_init(struct ln_buffer *b) {
    *b = (struct ln_buffer){0};
}

void ln_buffer_free(struct ln_buffer *b) {
    if (b->is_tight)
        ln_release_pages(b->base, b->cap);
    free(b->base);
    ln_buffer_init(b);
}

void ln_buffer_tighten(struct ln_buffer *b) {
    if (!b->base)
        return;
    b->is_tight = true;
    ln_release_pages(b->base, b->head);
}

/* Moves the bytes to the front of a larger block. */
static int grow(struct ln_buffer *b, size_t cap) {
    size_t len = ln_buffer_len(b);
    bool in_place = b->head == 0 && !b->is_tight;
    char *base = in_place ? realloc(b->base, cap) : malloc(cap);
    if (!base)
        return -ENOMEM;
    if (b->is_tight)
        ln_release_pages(base, cap); /* the allocator may reuse a block that is resident */
    else
        ln_pages(base, cap);
    for (size_t at = 0; !in_place && at < len; at += PIECE) {
        size_t n = len - at < PIECE ? len - at : PIECE;
        memcpy(base + at, b->base + b->head + at, n);
        if (b->is_tight)
            ln_release_pages(b->base + b->head + at, n);
    }
    if (b->is_tight)
        ln_release_pages(b->base, b->cap);
    if (!in_place)
        free(b->base);
    b->base = base;
    b->cap = cap;
    return LN_OK;
}

/* Not inlined, so that the common case of ln_buffer_reserve can be. */
__attribute__((noinline)) static int make_room(struct ln_buffer *b, size_t n) {
    size_t len = ln_buffer_len(b);
    if (n > SIZE_MAX / 2 - SLACK - len)
        return -ENOMEM;
    if (b->head > 0 && b->head >= len && b->cap - len >= n) {
        /* At least half of what is used lies behind us: moving the rest is paid for by the bytes
         * that were consumed. */
        memmove(b->base, b->base + b->head, len);
        if (b->is_tight)
            ln_release_pages(b->base + len, b->cap - len);
    } else {
        size_t cap = b->cap ? b->cap * 2 : FIRST_CAP;
        if (cap < len + n)
            cap = len + n + SLACK;
        if (grow(b, cap) != LN_OK)
            return -ENOMEM;
    }
    b->head = 0;
    b->tail = len;
    return LN_OK;
}

int ln_buffer_reserve(struct ln_buffer *b, size_t n, char **space) {
    if (b->cap - b->tail < n && make_room(b, n) != LN_OK)
        return -ENOMEM;
    *space = b->base + b->tail;
    return LN_OK;
}

void ln_buffer_commit(struct ln_buffer *b, size_t n) {
    assert(n <= b->cap - b->tail);
    b->tail += n;
}

int ln_buffer_append(struct ln_buffer *b, const void *data, size_t n) {
    char *space = NULL;
    if (n == 0)
        return LN_OK;
    int rc = ln_buffer_reserve(b, n, &space);
    if (rc != LN_OK)
        return rc;
    memcpy(space, data, n);
    ln_buffer_commit(b, n);
    return LN_OK;
}

void ln_buffer_consume(struct ln_buffer *b, size_t n) {
    assert(n <= ln_buffer_len(b));
    b->head += n;
    if (b->head == b->tail)
        b->head = b->tail = 0;
}

void ln_buffer_truncate(struct ln_buffer *b, size_t len) {
    assert(len <= ln_buffer_len(b));
    b->tail = b->head + len;
}

void ln_buffer_trim(struct ln_buffer *b) {
    if (ln_buffer_len(b) == 0)
        ln_buffer_free(b);
}
