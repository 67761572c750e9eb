/* Scans for a caller that needs the keys, but only the size and the start of each value. They have
 * a range cache of their own, which holds many more rows than that of whole values, and rows of any
 * size: an engine cannot pass a value without decompressing it. Internal: not installed.
 *
 *   head = size:u32 bytes      the size in native byte order, and up to LN_HEAD_BYTES of the value
 */
#ifndef LUNODE_STORE_HEADS_H
#define LUNODE_STORE_HEADS_H

#include "store.h"

#include <string.h>

enum { LN_HEAD_BYTES = 36, LN_HEAD_SIZE = sizeof(uint32_t) };

/* Like a forward ln_store_scan, but the value of each row is its head. */
int ln_store_scan_heads(struct ln_store *s, const void *from, size_t from_len, const void *to,
                        size_t to_len, struct ln_scan **out);

/* Replaces the row's value with its head, which is written to `head`. */
static inline void ln_cut_to_head(struct ln_overlay_row *row,
                                  char head[LN_HEAD_SIZE + LN_HEAD_BYTES]) {
    size_t len = row->vlen < LN_HEAD_BYTES ? row->vlen : LN_HEAD_BYTES;
    memcpy(head, &(uint32_t){(uint32_t)row->vlen}, LN_HEAD_SIZE);
    if (len > 0)
        memcpy(head + LN_HEAD_SIZE, row->value, len);
    row->value = head;
    row->vlen = LN_HEAD_SIZE + len;
}

#endif
