/* For a store whose writes have no other copy: it refuses them before its disk is full, so that
 * reads and deletions keep working, also after a restart. See disk_guard.h. Not installed. */
#ifndef LUNODE_STORE_GUARD_H
#define LUNODE_STORE_GUARD_H

#include "store.h"

/* Starts to guard the store, unless its engine keeps nothing. */
void ln_store_guard(struct ln_store *s);

/* Looks at the directory now. LN_OK, or -ENOENT: it was deleted. */
int ln_store_check_directory(struct ln_store *s, struct ln_detail *detail);

/* Whether a put of this many bytes may follow; with 0 bytes, a deletion. LN_OK; -ENOENT: the
 * directory was deleted; -ENOSPC, -EDQUOT: the disk is nearly full.
 *
 * The disk counts as full only from one batch to the next. With `may_borrow`, a batch that a
 * deletion has begun on a full disk gets puts too, until they add up to 256 KiB. */
int ln_store_admit(struct ln_store *s, size_t bytes, bool may_borrow, struct ln_detail *detail);

/* Whether the disk was full at the last ln_store_admit. */
bool ln_store_is_refusing(const struct ln_store *s);

/* Whether there are writes that no commit, snapshot or log entry has ended yet. */
bool ln_store_is_in_batch(const struct ln_store *s);

/* As ln_store_commit. On a full disk, the reserve pays for the batch. */
int ln_store_commit_guarded(struct ln_store *s, bool sync, struct ln_detail *detail);

#endif
