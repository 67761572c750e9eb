#include "usage.h"

#include "status.h"

#include <errno.h>
#include <stdlib.h>

enum { SLOTS = 1 << 21, FEW_SLOTS = 1 << 16 };

void ln_usage_free(struct ln_usage *u) {
    free(u->marks);
}

int ln_usage_set_mark(struct ln_usage *u, uint32_t mark, bool small) {
    size_t slots = small ? FEW_SLOTS : SLOTS;
    u->mark = mark;
    if (mark == 0) {
        free(u->marks);
        u->marks = NULL;
    } else if (!u->marks || u->mask < slots - 1) {
        uint32_t *marks = calloc(slots, sizeof *marks);
        if (!marks)
            return -ENOMEM;
        for (size_t i = 0; u->marks && i < slots; i++)
            marks[i] = u->marks[i & u->mask];
        free(u->marks);
        u->marks = marks;
        u->mask = slots - 1;
    }
    return LN_OK;
}

uint32_t ln_usage_last_mark(const struct ln_usage *u, uint64_t hash) {
    return u->marks ? u->marks[hash & u->mask] : 0;
}

void ln_usage_on_work(struct ln_usage *u, size_t rows, void (*fn)(void *arg), void *arg) {
    u->rows = 0;
    u->limit = rows;
    u->on_work = fn;
    u->arg = arg;
}
