/* The allocator of the binary's Lua state.
 *
 * Lua allocates mostly small blocks and passes a block's size when it frees it, so blocks of up to
 * 512 bytes come from runs of one size class, without a header. Empty runs return to the system.
 * Larger blocks come from malloc. So do all blocks under a sanitizer, which could not check ours,
 * and under a limit on the address space. Not thread-safe. */
#ifndef LUNODE_BINDINGS_HEAP_H
#define LUNODE_BINDINGS_HEAP_H

#include <stddef.h>

/* Reserves address space for the runs. Until then, and if that fails, malloc serves all blocks. */
void ln_heap_open(void);

/* As a lua_Alloc. The block may also come from malloc. */
void *ln_heap_realloc(void *block, size_t old, size_t size);

/* Returns all empty runs to the system, including the reserve for the collector's next cycle. */
void ln_heap_trim(void);

/* For simulations, which keep the heaps of many nodes in one state: from now on, use huge pages
 * and keep empty runs until ln_heap_trim. */
void ln_heap_favor_speed(void);

#endif
