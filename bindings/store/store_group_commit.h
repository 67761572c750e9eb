/* The group commit of a script's store: one synced commit in each iteration that has written, after
 * all before_sleep hooks and before any output. A commit that fails ends the process. */
#ifndef LUNODE_BINDINGS_STORE_GROUP_COMMIT_H
#define LUNODE_BINDINGS_STORE_GROUP_COMMIT_H

#include "lua_process.h"
#include "store_uncommitted.h"

/* Zeroed, it commits nothing. It borrows what its pointers refer to. */
struct ln_group_commit {
    struct ln_process *process; /* NULL: off */
    struct ln_store *store;
    struct ln_uncommitted *uncommitted;
    bool is_due; /* the store cannot tell, because a snapshot or a flush takes its pending writes */
    bool allows_savepoints; /* for earlier code: see migrations/retired.lua */
    bool has_savepoint;     /* it ends with the batch */
    struct ln_hook hook;
    struct ln_job wake;
};

/* REQUIRES: the pointers are set. */
void ln_group_commit_start(struct ln_group_commit *g);

/* Makes sure that a commit follows, even if the loop is about to sleep or to end. */
void ln_group_commit_request(struct ln_group_commit *g);

/* Commits now, if that is due. Does not return after a failure. */
void ln_group_commit_run(lua_State *L, struct ln_group_commit *g);

/* Ends the process, because a commit has failed. Does not return. */
void ln_group_commit_fail(lua_State *L, struct ln_group_commit *g, const char *cause);

/* The process is about to end, and the writes are stored. Sends the datagrams that waited. */
void ln_group_commit_finish(struct ln_group_commit *g);

/* Commits nothing, and calls no Lua. Idempotent. */
void ln_group_commit_stop(struct ln_group_commit *g);

#endif
