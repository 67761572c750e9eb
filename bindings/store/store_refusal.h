/* What a full disk's refusal of a write means for a script. It is an error that the script may
 * catch. The process ends instead if the script could only continue with wrong data:
 *
 * - The script does not catch the error. Its memory may be ahead of its store.
 * - The handler has deleted a row already, and no transaction undoes that. Keeping the deletion
 *   would lose a row that is being moved. Undoing it is wrong too, because the script may catch the
 *   error and then acknowledge the deletion.
 *
 * A handler is what one task, or no task, runs while `handlers` of its process stays the same. If
 * two handlers are taken for one, the process ends needlessly, but no data is lost. */
#ifndef LUNODE_BINDINGS_STORE_REFUSAL_H
#define LUNODE_BINDINGS_STORE_REFUSAL_H

#include <lua.h>
#include <stdbool.h>
#include <stdint.h>

struct store_box;

struct ln_handler {
    uint64_t number;  /* 0: none */
    const void *task; /* only compared */
};

/* Zeroed, nothing was written on a full disk. */
struct ln_refusals {
    struct ln_handler writer; /* of the last write on a full disk */
    bool follows_write;       /* the write that was last asked for is not its handler's first */
    bool can_undo;            /* a savepoint precedes all writes of the handler */
    bool must_undo;           /* and one of them was refused after others */
};

/* The handle of the box is at index 1 in all calls that take both. */

/* Raises unless the store takes a put of this many bytes; with 0 bytes, a deletion. */
void ln_refusal_admit(lua_State *L, struct store_box *box, size_t bytes);

/* Refuses the write that ln_refusal_admit has just admitted. */
int ln_refusal_raise(lua_State *L, struct store_box *box, const char *code, const char *message);

/* A savepoint is about to be set; its writes were undone; those that are left will be stored. */
void ln_refusal_begin(lua_State *L, struct store_box *box);
void ln_refusal_rollback(struct ln_refusals *r);
void ln_refusal_keep(lua_State *L, struct store_box *box);

/* For ln_store_error_open. */
int ln_refusal_uncaught(lua_State *L);

#endif
