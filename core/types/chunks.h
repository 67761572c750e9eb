/* The elements of a long list: values under a prefix, numbered one behind the other. Most lie in
 * chunks, many in a row, so that who goes through a list or moves half of it meets few rows.
 *
 *   chunk  = prefix (2^63 + start):u64be -> skip:u8 packed   the elements from start + skip on, as
 *                                                            packed.h has those of a small list
 *   single = prefix number:u64be         -> element          one that has not fitted into its chunk
 *
 * A chunk is for the numbers from its start on, as many as it is wide: 128 in lists that begin near
 * LN_CHUNKS_WIDE, 16 near LN_CHUNKS_NARROW; its start is a multiple of that. So a number alone says
 * where its element is. What one chunk has follows each other; what is not in it has a row of its
 * own: it was too long, or came when the chunk was full.
 *
 * All return LN_OK, or a status with words in `detail` where the store has some. -ENOENT: an
 * element is missing, which is damage where the caller has counted right. */
#ifndef LUNODE_CHUNKS_H
#define LUNODE_CHUNKS_H

#include "packed.h"
#include "store.h"

#include <stdbool.h>
#include <stddef.h>
#include <stdint.h>

enum { LN_CHUNKS_PREFIX = 64, LN_CHUNKS_NUMBER = 8 /* bytes at most, and bytes */ };

/* The first numbers of new lists: of elements up to 64 bytes, on average, and of longer ones. */
#define LN_CHUNKS_WIDE   ((uint64_t)1 << 61)
#define LN_CHUNKS_NARROW ((uint64_t)1 << 60)

/* The chunk that is read: a copy, as the store may be written meanwhile. */
struct ln_chunk_source {
    bool open;
    uint64_t start, first;
    size_t count, parsed;
    struct ln_packed_reader rest;
    struct ln_packed_piece pieces[LN_PACKED_COUNT];
    char bytes[LN_PACKED_BYTES];
};

/* The chunk that is written; it grows at both ends. */
struct ln_chunk_target {
    bool open, known, there,
        changed; /* known: whether the store has such a row, which `there` says */
    uint64_t start, first;
    size_t count, from, to; /* its entries' bytes */
    char bytes[2 + 2 * LN_PACKED_BYTES];
};

/* Zeroed at first; then private but `detail`. */
struct ln_chunks {
    struct ln_store *store;
    size_t prefix_len;
    char key[LN_CHUNKS_PREFIX + LN_CHUNKS_NUMBER];
    struct ln_value value; /* of a single */
    bool takes;            /* the single `taken` goes at the end */
    uint64_t taken;
    struct ln_detail detail;
    struct ln_chunk_source source;
    struct ln_chunk_target target;
};

/* Before each of the calls below, or several of one kind. REQUIRES: len <= LN_CHUNKS_PREFIX. */
void ln_chunks_begin(struct ln_chunks *c, struct ln_store *store, const char *prefix, size_t len);

/* The element is borrowed until the next call. */
int ln_chunks_get(struct ln_chunks *c, uint64_t number, struct ln_packed_piece *element);

/* Visits elements in order, or downwards from `first`. What fn returns other than LN_OK ends it,
 * and is returned. REQUIRES: fn does not write to the store. */
typedef int ln_chunks_fn(void *arg, uint64_t number, const struct ln_packed_piece *element);
int ln_chunks_walk(struct ln_chunks *c, uint64_t first, uint64_t count, bool reverse,
                   ln_chunks_fn *fn, void *arg);

/* Replaces an element. */
int ln_chunks_set(struct ln_chunks *c, uint64_t number, const char *element, size_t len);

/* Adds an element at an end of the list. In the store after ln_chunks_end. */
int ln_chunks_push(struct ln_chunks *c, uint64_t number, const char *element, size_t len);

/* The element at an end, borrowed until ln_chunks_end, which removes it. */
int ln_chunks_take(struct ln_chunks *c, uint64_t number, struct ln_packed_piece *element);

int ln_chunks_end(struct ln_chunks *c);

/* Deletes elements up to an end of the list. */
int ln_chunks_delete(struct ln_chunks *c, uint64_t first, uint64_t count);

/* The numbers of a list. */
struct ln_chunks_list {
    uint64_t first, count;
};

/* Inserts an element at a position, from 0 up to the count; those of the shorter side move. */
int ln_chunks_insert(struct ln_chunks *c, struct ln_chunks_list *list, uint64_t position,
                     const char *element, size_t len);

/* Removes the elements at some positions, in order; each gap closes from the nearer end. */
int ln_chunks_remove(struct ln_chunks *c, struct ln_chunks_list *list, const uint64_t *positions,
                     size_t count);

#endif
