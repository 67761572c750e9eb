#include "pages.h"

#include <errno.h>
#include <stdint.h>
#include <sys/mman.h>
#include <unistd.h>

enum { PAGE = 2 << 20, LEAST_RELEASED = 16 << 10 };

void ln_want_large_pages(void *block, size_t len) {
    int error = errno;
    uintptr_t start = (uintptr_t)block, skip = (PAGE - start % PAGE) % PAGE;
    if (len >= skip + PAGE)
        (void)madvise((char *)block + skip, (len - skip) / PAGE * PAGE, MADV_HUGEPAGE);
    errno = error;
}

void ln_release_pages(void *start, size_t len) {
    int error = errno;
    size_t page = (size_t)sysconf(_SC_PAGESIZE), skip = (page - (uintptr_t)start % page) % page;
    if (len >= LEAST_RELEASED && len >= skip + page) {
        char *first = (char *)start + skip;
        size_t whole = (len - skip) / page * page;
        if (len >= PAGE) /* else one byte written there later would bring back a large page */
            (void)madvise(first, whole, MADV_NOHUGEPAGE);
        (void)madvise(first, whole, MADV_DONTNEED);
    }
    errno = error;
}
