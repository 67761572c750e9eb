/* The file SYNCED, which records how far the log was on disk, and the functions with which a member
 * of a cluster repairs its log. Not installed.
 *
 *   SYNCED := checksum:u64 position:u64 size:u64
 *
 * A segment that was cut or zeroed looks like one that was never written further, so the evidence
 * has to be in another file. The mark is overwritten after each sync and is not synced itself:
 * every version of it is true, so a power failure can only make it say less. */
#ifndef LUNODE_LOG_MARK_H
#define LUNODE_LOG_MARK_H

#include "log.h"

struct ln_log_synced_mark {
    uint64_t position; /* the log was on disk up to here */
    uint64_t size;     /* the segment of that position and all later ones have this many bytes */
};

/* Leaves *mark as it is if the file is missing or damaged. */
void ln_log_mark_read(int dir_fd, struct ln_log_synced_mark *mark);

/* Creates the mark durably, or goes on without one if the disk is full. */
int ln_log_mark_begin(struct ln_log *log);

/* Records log->synced_position, if the log has a mark. */
void ln_log_mark_write(struct ln_log *log);

/* Writes the mark again, also if its file was deleted. */
void ln_log_mark_renew(struct ln_log *log);

int ln_log_mark_remove(int dir_fd);

enum ln_log_guard {
    LN_LOG_UNGUARDED, /* keeps no mark, but respects one */
    LN_LOG_GUARDED,
    LN_LOG_EXPECTED, /* guarded, and a missing log is damage */
    LN_LOG_REPLACED  /* guarded; starts empty, and renames the segments to NAME.damaged */
};

/* As ln_log_open. */
int ln_log_open_guarded(struct ln_loop *loop, const char *dir, const struct ln_log_options *options,
                        enum ln_log_guard guard, struct ln_detail *detail, struct ln_log **out);

/* Reads about this many more bytes of the segments from their files. LN_OK; LN_EOF: the pass is
 * complete; LN_ECORRUPT, -EIO, …: see ln_log_detail. After all but LN_OK a new pass begins. */
int ln_log_scrub(struct ln_log *log, size_t bytes);

/* Continues in a new segment, so that the earlier ones are deleted with their last entry. */
int ln_log_roll(struct ln_log *log);

#endif
