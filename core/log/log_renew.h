/* Writes the end of a log anew when it is opened, because it may not be on disk. For log_open.c.
 *
 * After a failed sync, Linux counts the pages that it could not write as clean. They can still be
 * read, and the next sync succeeds, but the disk never got them. To write the same bytes to the
 * same place again does not help: ext4 still counts the blocks as unwritten, and they read as zeros
 * after a power cut. So the bytes go into a new file that replaces the old one, or, where there is
 * no room for that, past the page cache (O_DIRECT). */
#ifndef LUNODE_LOG_RENEW_H
#define LUNODE_LOG_RENEW_H

#include <stdint.h>

struct ln_log_renewal {
    uint64_t number;
    uint64_t from;  /* what lies before this offset is on disk */
    uint64_t end;   /* what lies behind is to be zeros, or the end of the file */
    uint64_t size;  /* the file keeps at least this size */
    uint64_t until; /* behind this offset it is so already */
};

/* Removes what a copy that was cut short has left. */
int ln_log_renew_clean(int dir_fd);

/* By a copy of the segment up to its end. Its name is durable once the directory is synced.
 * -ENOSPC, -EDQUOT: there is no room for it, and nothing has changed. */
int ln_log_renew_copy(int dir_fd, const struct ln_log_renewal *r);

/* In its place: needs no room. */
int ln_log_renew_in_place(int dir_fd, const struct ln_log_renewal *r);

#endif
