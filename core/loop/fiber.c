#undef _FORTIFY_SOURCE /* its longjmp refuses to change stacks */

#include "fiber.h"

#include "status.h"

#include <assert.h>
#include <errno.h>
#include <setjmp.h>
#include <stdlib.h>
#include <sys/mman.h>
#include <ucontext.h>

#if defined(__has_feature)
#if __has_feature(address_sanitizer)
#define SANITIZED
#endif
#endif
#if defined(__SANITIZE_ADDRESS__) || defined(SANITIZED)
#include <sanitizer/asan_interface.h>
#else
#define __sanitizer_start_switch_fiber(saved, bottom, size)  ((void)(saved))
#define __sanitizer_finish_switch_fiber(saved, bottom, size) ((void)(saved))
#define __asan_unpoison_memory_region(at, size)              ((void)(at))
#endif

enum {
    STACK = 8 << 20, /* as much as a main thread has; only the pages in use take memory */
    GUARD = 64 << 10
};

struct side {
    jmp_buf registers;
    bool has_run;
    const void *bottom; /* the stack, for AddressSanitizer */
    size_t size;
};

struct ln_fiber {
    struct side inside, outside;
    void (*run)(void *);
    void *arg;
    char *memory;
    bool running, returned;
};

/* makecontext passes only integers to the function that it starts. */
static _Thread_local struct ln_fiber *starting;

static void start(void) {
    struct ln_fiber *fiber = starting;
    __sanitizer_finish_switch_fiber(NULL, &fiber->outside.bottom, &fiber->outside.size);
    for (;;) {
        fiber->run(fiber->arg);
        fiber->returned = true;
        ln_fiber_suspend(fiber);
    }
}

static void enter(const struct side *side) {
    /* Not on the stack: this function does not return, so AddressSanitizer's guards would stay. */
    static _Thread_local ucontext_t context;
    (void)getcontext(&context);
    context.uc_stack = (stack_t){.ss_sp = (void *)side->bottom, .ss_size = side->size};
    context.uc_link = NULL;
    makecontext(&context, start, 0);
    (void)setcontext(&context);
    abort();
}

/* Not swapcontext: it makes a system call to restore the signal mask of the time when `to` was
 * left, and so would also deliver a signal that the loop has blocked since. */
static void switch_to(struct side *from, struct side *to) {
    void *saved = NULL;
    from->has_run = true;
    if (_setjmp(from->registers) == 0) {
        __sanitizer_start_switch_fiber(&saved, to->bottom, to->size);
        if (to->has_run)
            _longjmp(to->registers, 1);
        enter(to);
    }
    __sanitizer_finish_switch_fiber(saved, &to->bottom, &to->size);
}

int ln_fiber_open(struct ln_fiber **out, void (*run)(void *), void *arg) {
    struct ln_fiber *fiber = calloc(1, sizeof *fiber);
    if (!fiber)
        return -ENOMEM;
    fiber->memory = mmap(NULL, GUARD + STACK, PROT_NONE,
                         MAP_PRIVATE | MAP_ANONYMOUS | MAP_NORESERVE | MAP_STACK, -1, 0);
    if (fiber->memory == MAP_FAILED) {
        free(fiber);
        return -ENOMEM;
    }
    if (mprotect(fiber->memory + GUARD, STACK, PROT_READ | PROT_WRITE) != 0) {
        ln_fiber_close(fiber);
        return -ENOMEM;
    }
    fiber->run = run;
    fiber->arg = arg;
    fiber->inside.bottom = fiber->memory + GUARD;
    fiber->inside.size = STACK;
    *out = fiber;
    return LN_OK;
}

bool ln_fiber_resume(struct ln_fiber *fiber) {
    assert(!fiber->running);
    fiber->running = true;
    fiber->returned = false;
    starting = fiber;
    switch_to(&fiber->outside, &fiber->inside);
    fiber->running = false;
    return fiber->returned;
}

void ln_fiber_suspend(struct ln_fiber *fiber) {
    assert(fiber->running);
    switch_to(&fiber->inside, &fiber->outside);
}

void ln_fiber_close(struct ln_fiber *fiber) {
    if (!fiber)
        return;
    assert(!fiber->running);
    __asan_unpoison_memory_region(fiber->memory + GUARD, STACK);
    (void)munmap(fiber->memory, GUARD + STACK);
    free(fiber);
}
