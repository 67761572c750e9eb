/* The part of opening and closing a store that waits for the disk: its directory's lock and its
 * engine. A process that serves clients does this part on a thread. Not installed. */
#ifndef LUNODE_STORE_FILES_H
#define LUNODE_STORE_FILES_H

#include "disk_files.h"
#include "store.h"

/* On any thread. Fails as ln_store_open, and then leaves *files closed. REQUIRES: dir. */
int ln_store_files_open(const char *dir, const struct ln_store_options *options,
                        struct ln_detail *detail, struct ln_store_files *files);

/* As ln_store_open, for the files of dir. Leaves *files closed, whatever the result. */
int ln_store_from_files(struct ln_loop *loop, const char *dir,
                        const struct ln_store_options *options, struct ln_store_files *files,
                        struct ln_detail *detail, struct ln_store **out);

/* As ln_store_close, but the caller gets the open files. REQUIRES: the store is open. */
void ln_store_to_files(struct ln_store *store, struct ln_store_files *files);

/* Whether it has writes that no commit or flush has taken. Unlike ln_store_pending, this ignores a
 * deleted range that is durable, and whose rows are still being removed. */
bool ln_store_has_new_writes(const struct ln_store *s);

/* Whether it is under a log, and has writes that no ln_store_advance has followed. */
bool ln_store_is_in_entry(const struct ln_store *s);

#endif
