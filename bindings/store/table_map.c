/* The binary's mmap and munmap, which LevelDB calls in place of the C library's: see table_pin.h.
 * Libraries must not replace these functions, so only the binary has this file. */
#include "table_pin.h"

#include <errno.h>
#include <sys/mman.h>
#include <sys/syscall.h>
#include <unistd.h>

/* NOLINTBEGIN(readability-inconsistent-declaration-parameter-name) */
int munmap(void *base, size_t size) {
    ln_table_unpin(base);
    return (int)syscall(SYS_munmap, base, size);
}

void *mmap(void *hint, size_t size, int protection, int flags, int fd, off_t offset) {
    void *base = mmap64(hint, size, protection, flags, fd, offset);
    if (base == MAP_FAILED || protection != PROT_READ || flags != MAP_SHARED || offset != 0)
        return base;
    int rc = ln_table_pin(base, size, fd);
    if (rc == LN_OK)
        return base;
    (void)munmap(base, size);
    errno = -rc;
    return MAP_FAILED;
}
/* NOLINTEND(readability-inconsistent-declaration-parameter-name) */
