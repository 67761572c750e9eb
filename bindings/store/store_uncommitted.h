/* Warns when a store discards writes that its script has not committed. */
#ifndef LUNODE_BINDINGS_STORE_UNCOMMITTED_H
#define LUNODE_BINDINGS_STORE_UNCOMMITTED_H

#include "store.h"

#include <lua.h>
#include <sys/queue.h>

#define LN_UNCOMMITTED "uncommitted writes are discarded; call commit first"

/* Zeroed, it watches nothing. */
struct ln_uncommitted {
    struct ln_store *store;
    bool has_failed; /* the last commit, so the script knows */
    bool is_listed;
    char where[LUA_IDSIZE + 16]; /* the line that opened it */
    LIST_ENTRY(ln_uncommitted) link;
};

/* Borrows the store until ln_uncommitted_end. With at_exit, `exit` on this thread warns too,
 * because os.exit runs no finalizers. */
void ln_uncommitted_watch(lua_State *L, struct ln_uncommitted *u, struct ln_store *store,
                          bool at_exit);

/* Returns whether closing the store now loses writes. Idempotent. */
bool ln_uncommitted_end(struct ln_uncommitted *u);

/* The same for a store that was never closed: writes the warning, and calls no Lua. */
void ln_uncommitted_abandon(struct ln_uncommitted *u);

#endif
