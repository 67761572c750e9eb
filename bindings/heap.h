/* The allocator of the binary's Lua state: mimalloc for small blocks, and malloc for the others.
 *
 * Most of Lua's blocks are small, and size classes make them cheap. But one live block keeps its
 * page in its class, so the many sizes of strings and arrays are left to malloc, which reuses the
 * space between survivors for any size. Thread-safe: lua_getallocf hands it to C modules. */
#ifndef LUNODE_BINDINGS_HEAP_H
#define LUNODE_BINDINGS_HEAP_H

#include <stdbool.h>
#include <stddef.h>

/* Loads mimalloc, and returns NULL, or why that failed. Under a sanitizer, and under a limit on the
 * address space, malloc serves all blocks instead. REQUIRES: ln_heap_realloc has not been called.
 */
const char *ln_heap_open(void);

/* As a lua_Alloc. `old` must be exact, because it tells which allocator owns the block, or 0: the
 * standard interpreter ignores it, so some C modules do not keep track of it. */
void *ln_heap_realloc(void *block, size_t old, size_t size);

/* Returns malloc's free pages, and this thread's empty pages of small blocks, to the system. */
void ln_heap_trim(void);

/* The process's resident bytes, and how many of them are mapped files. Zeros if unknown. */
struct ln_resident {
    size_t all, files;
};
struct ln_resident ln_heap_resident(void);

/* For the main thread, when its heap has grown to this size. A large heap returns empty pages to
 * the system at once. A small one is collected often, and keeps them for its next cycle. */
void ln_heap_grown(size_t bytes);

/* For simulations, which keep the heaps of many nodes in one state: from now on, keep empty pages
 * as a small heap does, and collect less often. */
void ln_heap_favor_speed(void);
bool ln_heap_favors_speed(void);

#endif
