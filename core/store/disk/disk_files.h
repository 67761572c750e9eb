/* The open files of a store. They are separate from struct ln_disk so that another thread can open
 * and close them: see store_files.h. They belong to one thread at a time. */
#ifndef LUNODE_DISK_FILES_H
#define LUNODE_DISK_FILES_H

struct ln_store_files {
    const struct ln_engine_ops *ops;
    struct ln_engine *engine; /* NULL: closed */
    int lock_fd;              /* -1: closed */
};

#define LN_STORE_FILES_CLOSED ((struct ln_store_files){.lock_fd = -1})

/* On any thread. Idempotent. */
void ln_store_files_close(struct ln_store_files *files);

#endif
