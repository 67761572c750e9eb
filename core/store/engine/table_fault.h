/* LevelDB maps its tables to memory. Where the disk cannot read a page of one, or the file has
 * become shorter, the kernel sends SIGBUS, which would end the process without a word. Here the
 * page becomes zeros instead, so that the read goes on, its checksum fails, and the caller asks
 * whether that was why.
 *
 * Any other SIGBUS ends the process as before, with a line on standard error. */
#ifndef LUNODE_TABLE_FAULT_H
#define LUNODE_TABLE_FAULT_H

/* From now on. Threads that read tables must not block SIGBUS. */
void ln_table_fault_watch(void);

/* How many pages this thread has failed to read: what it has read since that has grown is void. */
unsigned ln_table_faults(void);

/* The table with the last of them; or, where this thread has met none, that of the first one in the
 * process: a compaction's, perhaps. NULL: there is none. Valid until the next call. */
const char *ln_table_fault_path(void);

#endif
