/* Partial writes and partial rollbacks. They are for the bindings, and not in the C library. */
#ifndef LUNODE_STORE_PARTIAL_H
#define LUNODE_STORE_PARTIAL_H

#include "store.h"

/* Overwrites a few bytes within a recently written value, with the effect of a put of the whole
 * value but without copying it. False, and nothing has changed: the caller has to put it. */
bool ln_store_patch(struct ln_store *s, const void *key, size_t klen, size_t offset,
                    const void *bytes, size_t len);

/* save sets the one savepoint after the mark, and restore undoes the writes since. Setting the mark
 * and a rollback set it too. False, and nothing is undone: a range was deleted since. */
void ln_store_save(struct ln_store *s);
bool ln_store_restore(struct ln_store *s);

#endif
