/* Small blocks for the binary's Lua state, once it runs a simulation.
 *
 * A world keeps the heaps of many nodes in one state, and malloc then takes a fifth of its time.
 * Free lists by size on huge pages are faster, but never return memory to the system, so a real
 * node does not use them. Neither does a build with ASan, which could not check these blocks. */
#ifndef LUNODE_BINDINGS_SIM_HEAP_H
#define LUNODE_BINDINGS_SIM_HEAP_H

#include <stdbool.h>
#include <stddef.h>

extern bool ln_sim_heap_wanted; /* once set, it stays set */

/* As a lua_Alloc, for one state. The block may also come from malloc. */
void *ln_sim_heap_realloc(void *block, size_t old, size_t size);

#endif
