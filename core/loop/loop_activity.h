/* What keeps a loop alive, in more detail than ln_loop_alive. This header is not installed. */
#ifndef LUNODE_LOOP_ACTIVITY_H
#define LUNODE_LOOP_ACTIVITY_H

#include "loop.h"

bool ln_loop_has_timers(const struct ln_loop *loop);

/* Anything but timers: descriptors, work on threads, and queued jobs. */
bool ln_loop_has_work(const struct ln_loop *loop);

#endif
