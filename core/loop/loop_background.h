/* Active ios and timers that do not keep the loop alive. */
#ifndef LUNODE_LOOP_BACKGROUND_H
#define LUNODE_LOOP_BACKGROUND_H

struct ln_loop;

/* Changes their number. REQUIRES: the owner subtracts each one that stops, before the loop sleeps
 * or is asked whether it is alive. */
void ln_loop_add_background(struct ln_loop *loop, int count);

#endif
