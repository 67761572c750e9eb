#include "heap.h"

#include "pages.h"

#include <stdint.h>
#include <stdlib.h>
#include <string.h>
#include <sys/mman.h>
#include <sys/resource.h>

enum { GRAIN = 16, LARGEST = 512, RUN = 64 << 10, MAX_RUNS = 1 << 17, GROWTH = 2 << 20 };

/* A run is full and in no list, or in the list of its size class, or empty and in a stack. */
struct run {
    void *freed; /* if NULL, the blocks in use are the first `used` ones */
    struct run *next, **link;
    uint16_t used, capacity;
};

static struct run runs[MAX_RUNS];
static struct run *classes[LARGEST / GRAIN + 1];
static struct run *resident, *released; /* the empty runs */
static size_t busy_count, resident_count, reserve = (12 << 20) / RUN;
static char *region;
static size_t region_size, carved; /* bytes */

void ln_heap_open(void) {
#if !defined(__SANITIZE_ADDRESS__) && !defined(__SANITIZE_THREAD__) && SIZE_MAX > UINT32_MAX
    struct rlimit space;
    if (getrlimit(RLIMIT_AS, &space) != 0 || space.rlim_cur != RLIM_INFINITY)
        return;
    /* Inaccessible pages count neither as committed memory nor in a core dump. */
    size_t size = (size_t)MAX_RUNS * RUN;
    char *start = mmap(NULL, size + GROWTH, PROT_NONE, MAP_PRIVATE | MAP_ANONYMOUS, -1, 0);
    if (start != MAP_FAILED) {
        region = start + (GROWTH - (uintptr_t)start % GROWTH); /* aligned for huge pages */
        region_size = size;
    }
#endif
}

void ln_heap_favor_speed(void) {
    if (region && reserve < MAX_RUNS)
        (void)madvise(region, region_size, MADV_HUGEPAGE);
    reserve = MAX_RUNS;
}

static char *start_of(const struct run *run) {
    return region + (size_t)(run - runs) * RUN;
}

static void push(struct run **list, struct run *run) {
    run->next = *list;
    run->link = list;
    if (*list)
        (*list)->link = &run->next;
    *list = run;
}

static struct run *unlink_run(struct run *run) {
    *run->link = run->next;
    if (run->next)
        run->next->link = run->link;
    return run;
}

static void release_beyond(size_t kept) {
    for (; resident_count > kept; resident_count--) {
        struct run *run = unlink_run(resident);
        ln_release_pages(start_of(run), RUN);
        push(&released, run);
    }
}

void ln_heap_trim(void) {
    release_beyond(0);
}

static struct run *open_run(size_t grains) {
    struct run *run = resident ? resident : released;
    if (run) {
        resident_count -= run == resident;
        unlink_run(run);
    } else if (carved < region_size &&
               (carved % GROWTH != 0 ||
                mprotect(region + carved, GROWTH, PROT_READ | PROT_WRITE) == 0)) {
        run = &runs[carved / RUN];
        carved += RUN;
    } else {
        return NULL;
    }
    busy_count++;
    *run = (struct run){.capacity = (uint16_t)(RUN / GRAIN / grains)};
    push(&classes[grains], run);
    return run;
}

static inline void *take(size_t size) {
    size_t grains = (size + GRAIN - 1) / GRAIN;
    struct run *run = size <= LARGEST ? classes[grains] : NULL;
    if (!run && (size > LARGEST || !(run = open_run(grains))))
        return malloc(size);
    void *block = run->freed;
    if (block)
        run->freed = *(void **)block;
    else
        block = start_of(run) + run->used * grains * GRAIN;
    if (++run->used == run->capacity)
        unlink_run(run);
    return block;
}

static inline void give(void *block, size_t size) {
    struct run *run = &runs[(size_t)((char *)block - region) / RUN];
    if (run->used == run->capacity)
        push(&classes[(size + GRAIN - 1) / GRAIN], run);
    *(void **)block = run->freed;
    run->freed = block;
    if (--run->used == 0) {
        push(&resident, unlink_run(run));
        resident_count++;
        /* The heap doubles before the next collection: those pages would be faulted in again. */
        release_beyond(--busy_count + reserve);
    }
}

void *ln_heap_realloc(void *block, size_t old, size_t size) {
    if (!block)
        return size > 0 ? take(size) : NULL;
    if ((uintptr_t)block - (uintptr_t)region >= carved) { /* from malloc */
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
