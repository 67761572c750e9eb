/* Internal: tells a store's owner that its calls are doing much work, while they still run. */
#ifndef LUNODE_STORE_WORK_H
#define LUNODE_STORE_WORK_H

#include "store.h"

/* Calls fn whenever about `rows` more rows have been read or written. A KiB of a value counts as
 * another row; reads of snapshots do not count. fn runs within a call of the store.
 * REQUIRES: fn does not use the store. */
void ln_store_on_work(struct ln_store *s, size_t rows, void (*fn)(void *arg), void *arg);

/* Counts work that a client of the store has done on rows that it has already read. */
void ln_store_count_work(struct ln_store *s, size_t rows, size_t bytes);

#endif
