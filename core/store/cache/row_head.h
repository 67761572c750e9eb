/* The start of a value, as the range cache of heads stores it: see store_heads.h.
 *
 *   head = size:u32 bytes      the size in native byte order, and up to LN_HEAD_BYTES of the value
 */
#ifndef LUNODE_ROW_HEAD_H
#define LUNODE_ROW_HEAD_H

#include "overlay.h"

#include <string.h>

enum { LN_HEAD_BYTES = 36, LN_HEAD_SIZE = sizeof(uint32_t) };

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
