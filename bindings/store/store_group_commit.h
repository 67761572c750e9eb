/* The option group_commit of store.open: one synced commit in each iteration that has written,
 * after all before_sleep hooks and before any output. A commit that fails ends the process. */
#ifndef LUNODE_BINDINGS_STORE_GROUP_COMMIT_H
#define LUNODE_BINDINGS_STORE_GROUP_COMMIT_H

#include "lua_process.h"
#include "store_sim.h"
#include "store_uncommitted.h"

/* Zeroed, it commits nothing. It borrows what its pointers refer to. */
struct ln_group_commit {
    struct ln_process *process; /* NULL: off */
    struct ln_store *store;
    struct ln_store_sim *sim;
    struct ln_uncommitted *uncommitted;
    bool is_due; /* the store cannot tell, because a snapshot or a flush takes its pending writes */
    struct ln_hook hook;
    struct ln_job wake;
};

/* REQUIRES: the pointers are set. */
void ln_group_commit_start(struct ln_group_commit *g);

/* Makes sure that a commit follows, even if the loop is about to sleep or to end. */
void ln_group_commit_request(struct ln_group_commit *g);

/* Commits now, if that is due. Does not return after a failure. */
void ln_group_commit_run(lua_State *L, struct ln_group_commit *g);

/* Commits nothing, and calls no Lua. Idempotent. */
void ln_group_commit_stop(struct ln_group_commit *g);

#endif
