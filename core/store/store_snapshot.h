/* A snapshot that can be taken in the middle of a log's entry. */
#ifndef LUNODE_STORE_SNAPSHOT_H
#define LUNODE_STORE_SNAPSHOT_H

#include "store.h"

/* The rows as of the last entry that has been handed to a flush, which ln_snapshot_applied tells.
 * LN_OK or -ENOMEM. REQUIRES: the store is under a log. */
int ln_store_snapshot_sealed(struct ln_store *s, struct ln_detail *detail,
                             struct ln_snapshot **out);

#endif
