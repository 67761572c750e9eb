/* Large blocks of memory. The kernel backs a new block page by page, when each is first touched;
 * for one of megabytes that costs several times what is copied into it. So these ask for large
 * pages. */
#ifndef LUNODE_PAGES_H
#define LUNODE_PAGES_H

#include <stddef.h>

enum { LN_LARGE_BLOCK = 4 << 20 };

/* For a block that was just allocated, or has grown. It is a hint: what does not lie on whole
 * pages, or where the system has none, stays as it is. errno is kept. */
void ln_want_large_pages(void *block, size_t len);

/* Returns the whole pages within a range of an allocated block to the system. Their contents are
 * lost. A range of a few pages is not worth a system call, and stays as it is. errno is kept. */
void ln_release_pages(void *start, size_t len);

/* ln_want_large_pages where that is worth a system call. */
static inline void ln_pages(void *block, size_t len) {
    if (len >= LN_LARGE_BLOCK && block)
        ln_want_large_pages(block, len);
}

#endif
