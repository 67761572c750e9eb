/* A library for LD_PRELOAD. For each loop iteration that takes a millisecond of CPU time or more,
 * it writes "iteration MICROSECONDS" to standard error. An iteration is everything that a thread
 * does from one call of epoll_wait to the next. */
#include <stdint.h>
#include <stdio.h>
#include <sys/epoll.h>
#include <time.h>

__attribute__((visibility("default"))) int epoll_wait(int epfd, struct epoll_event *events,
                                                      int maxevents, int timeout) {
    static _Thread_local int64_t last;
    struct timespec t;
    (void)clock_gettime(CLOCK_THREAD_CPUTIME_ID, &t);
    int64_t now = (int64_t)t.tv_sec * 1000000 + t.tv_nsec / 1000;
    if (last > 0 && now - last >= 1000)
        (void)fprintf(stderr, "iteration %lld\n", (long long)(now - last));
    last = now;
    return epoll_pwait(epfd, events, maxevents, timeout, NULL);
}
