/* Watches the directory of a store whose writes have no other copy, and keeps its reserve: a file
 * that holds the space which the next open needs to turn the engine's log into a table. Opening
 * deletes that file first. On a full disk, the reserve also pays for deletions.
 *
 * The state is in struct ln_disk. Only the loop's thread calls these functions. */
#ifndef LUNODE_DISK_GUARD_H
#define LUNODE_DISK_GUARD_H

#include "disk.h"

/* What remains of a whole reserve for deletions, however short the engine's log is. */
enum { LN_RESERVE_SLACK = 640 << 10 };

/* False if it is guarded already, or if its engine keeps nothing. */
bool ln_disk_start_guard(struct ln_disk *d);

bool ln_disk_is_deleted(const struct ln_disk *d);

/* Sets guard.status, and resizes the reserve. written: about how many bytes the engine's log has
 * taken since the store was opened. may_compact: no other thread uses the engine. */
void ln_disk_look(struct ln_disk *d, uint64_t written, bool may_compact);

/* Frees this much of the reserve, or all that is left, until the next ln_disk_look. */
void ln_disk_spend_reserve(struct ln_disk *d, uint64_t bytes);

#endif
