/* For LD_PRELOAD: a disk whose fdatasync takes $SYNC_MICROSECONDS, and writes nothing. Like a real
 * disk, it performs one sync at a time. */
#include <pthread.h>
#include <stdlib.h>
#include <time.h>
#include <unistd.h>

/* NOLINTNEXTLINE(readability-inconsistent-declaration-parameter-name) */
__attribute__((visibility("default"))) int fdatasync(int fd) {
    static pthread_mutex_t disk = PTHREAD_MUTEX_INITIALIZER;
    const char *microseconds = getenv("SYNC_MICROSECONDS");
    (void)fd;
    pthread_mutex_lock(&disk);
    nanosleep(&(struct timespec){.tv_nsec = microseconds ? atol(microseconds) * 1000 : 0}, NULL);
    pthread_mutex_unlock(&disk);
    return 0;
}
