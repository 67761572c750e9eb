/* Scans for a caller that needs the keys, but only the size and the start of each value. They have
 * a range cache of their own, which holds many more rows than that of whole values, and rows of any
 * size: an engine cannot pass a value without decompressing it. Internal: not installed. */
#ifndef LUNODE_STORE_HEADS_H
#define LUNODE_STORE_HEADS_H

#include "row_head.h"
#include "store.h"

/* Like a forward ln_store_scan, but the value of each row is its head. */
int ln_store_scan_heads(struct ln_store *s, const void *from, size_t from_len, const void *to,
                        size_t to_len, struct ln_scan **out);

#endif
