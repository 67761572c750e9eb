/* Hooks that commit what all other hooks have written. Not installed. */
#ifndef LUNODE_LOOP_COMMIT_H
#define LUNODE_LOOP_COMMIT_H

#include "loop.h"

/* As ln_hook_add, but the hook runs after all hooks of that function, whenever they were added. */
void ln_hook_add_last(struct ln_loop *loop, struct ln_hook *hook, ln_hook_fn fn);

#endif
