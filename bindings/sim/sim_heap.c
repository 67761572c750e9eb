#include "sim_heap.h"

#include <stdint.h>
#include <stdlib.h>
#include <string.h>
#include <sys/mman.h>

enum { GRAIN = 16, LARGEST = 512, RUN = 16 << 10 };

#ifdef __SANITIZE_ADDRESS__
static const size_t region_size = 0;
#else
static const size_t region_size = SIZE_MAX > UINT32_MAX ? (size_t)(UINT64_C(16) << 30) : 0;
#endif

bool ln_sim_heap_wanted;

static char *region; /* address space, of which `used` bytes are cut into blocks */
static size_t used;
static void *free_blocks[LARGEST / GRAIN + 1];

static void give(void *block, size_t size) {
    void **list = &free_blocks[(size + GRAIN - 1) / GRAIN];
    *(void **)block = *list;
    *list = block;
}

static void add_run(size_t size) {
    if (!region && region_size > 0) {
        region = mmap(NULL, region_size, PROT_READ | PROT_WRITE,
                      MAP_PRIVATE | MAP_ANONYMOUS | MAP_NORESERVE, -1, 0);
        (void)madvise(region, region_size, MADV_HUGEPAGE);
    }
    if (region == MAP_FAILED || used == region_size)
        return;
    for (size_t i = RUN / size; i-- > 0;)
        give(region + used + i * size, size);
    used += RUN;
}

static void *take(size_t size) {
    size_t grains = (size + GRAIN - 1) / GRAIN;
    if (size <= LARGEST && !free_blocks[grains])
        add_run(grains * GRAIN);
    void *block = size <= LARGEST ? free_blocks[grains] : NULL;
    if (!block)
        return malloc(size);
    free_blocks[grains] = *(void **)block;
    __builtin_prefetch(free_blocks[grains], 1);
    return block;
}

void *ln_sim_heap_realloc(void *block, size_t old, size_t size) {
    if (!block)
        return size > 0 ? take(size) : NULL;
    if ((uintptr_t)block - (uintptr_t)region >= used) { /* from malloc */
        if (size > 0)
            return realloc(block, size);
        free(block);
        return NULL;
    }
    void *moved = size > 0 ? take(size) : NULL;
    if (moved)
        memcpy(moved, block, old < size ? old : size);
    if (moved || size == 0)
        give(block, old);
    return moved;
}
