/* What a store knows of its own damage: the accesses that have failed, and the scrub. */
#ifndef LUNODE_STORE_HEALTH_H
#define LUNODE_STORE_HEALTH_H

#include "store.h"

/* How many reads and writes of rows have failed for a reason that another replica need not have,
 * including reads of snapshots. A caller that sees the same number before and after an operation
 * knows that no layer in between has swallowed an I/O error. The last failure is borrowed. */
uint64_t ln_store_failures(const struct ln_store *s, int *status, const struct ln_detail **detail);

/* Reads about so many bytes of the engine's rows, bypassing the store's caches, which verifies
 * their checksums. LN_OK: the next call continues there. LN_EOF and failures end the pass. */
int ln_store_scrub(struct ln_store *s, size_t bytes, struct ln_detail *detail);

/* Another user of the disk has found it full. Within a second, the store rewrites its engine if few
 * of the rows in it are still live. */
void ln_store_reclaim(struct ln_store *s);

#endif
