/* Free space, and the renewal of the engine on a full disk. Deleted rows stay in the engine until a
 * flush, which needs space. So if few rows are left, a new engine with these rows is made beside
 * the old one, and the two are exchanged atomically.
 *
 * The state is in struct ln_disk. Only the loop's thread calls these functions. */
#ifndef LUNODE_DISK_SPACE_H
#define LUNODE_DISK_SPACE_H

#include "disk.h"

bool ln_disk_is_short_of_space(const struct ln_disk *d);
/* While space is short, reserves some for a renewal. */
void ln_disk_keep_reserve(struct ln_disk *d);
/* Whether there is space to reopen the engine, and to flush overlays of so many bytes. */
bool ln_disk_has_space(const struct ln_disk *d, size_t unflushed);
/* The size of the engine's files. */
uint64_t ln_disk_used_bytes(const struct ln_disk *d);

struct ln_engine_size {
    uint64_t all, logs; /* bytes */
};
struct ln_engine_size ln_disk_engine_size(const struct ln_disk *d);

struct ln_renewal {
    uint64_t index;     /* the last log entry in the rows */
    uint64_t max_bytes; /* the memory that the rows may take */
    int dir;            /* private */
};

/* Makes the new engine's folder, and lowers max_bytes to what fits. If it returns true,
 * ln_renewal_end must follow. REQUIRES: the disk is not simulated. */
bool ln_renewal_begin(struct ln_disk *d, struct ln_renewal *renewal);
int ln_renewal_write(const struct ln_disk *d, const struct ln_renewal *renewal,
                     const struct ln_overlay *rows);
/* REQUIRES: the old engine is closed, because it would write to the new one's folder. */
int ln_renewal_exchange(const struct ln_renewal *renewal);
/* Deletes the engine that is not used. status: the result of the last step. */
void ln_renewal_end(struct ln_disk *d, const struct ln_renewal *renewal, int status);

#endif
