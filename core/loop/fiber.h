/* A function that runs on its own stack, in the caller's thread, and can be suspended at any depth.
 * Lua cannot yield across a C call (a table.sort comparator, a pattern match); a fiber can. */
#ifndef LUNODE_FIBER_H
#define LUNODE_FIBER_H

#include <stdbool.h>

struct ln_fiber;

/* Creates a fiber that will call run(arg). Returns LN_OK or -errno. */
int ln_fiber_open(struct ln_fiber **out, void (*run)(void *), void *arg);

/* Continues a suspended fiber, or else calls its function from the start. Returns true if the
 * function has returned, false if it is suspended. REQUIRES: the fiber is not running. */
bool ln_fiber_resume(struct ln_fiber *fiber);

/* Returns control to ln_fiber_resume. REQUIRES: called from the fiber's function. */
void ln_fiber_suspend(struct ln_fiber *fiber);

/* Frees the fiber, without unwinding a suspended function. NULL is ignored.
 * REQUIRES: the fiber is not running. */
void ln_fiber_close(struct ln_fiber *fiber);

#endif
