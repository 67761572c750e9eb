/* Background work for the real loops of a thread. It keeps no loop alive. */
#ifndef LUNODE_LOOP_IDLE_H
#define LUNODE_LOOP_IDLE_H

#include <stdint.h>

/* Called when ln_loop_run is about to sleep. Returns the longest time that it may sleep, in
 * nanoseconds, or -1 for no limit. NULL: there is no such work. */
extern _Thread_local int64_t (*ln_loop_on_idle)(int64_t now);

#endif
