/* The system's clocks, which a simulation does not replace. */
#ifndef LUNODE_CLOCK_H
#define LUNODE_CLOCK_H

#include <stdint.h>
#include <time.h>

static inline int64_t ln_clock_nanoseconds(clockid_t clock) {
    struct timespec ts;
    (void)clock_gettime(clock, &ts);
    return (int64_t)ts.tv_sec * 1000000000 + ts.tv_nsec;
}

#endif
