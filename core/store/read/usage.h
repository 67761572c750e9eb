/* What a store records about accesses, for its owner: when each row was last used
 * (ln_store_mark_use), and how much work the calls have done (ln_store_on_work). No result of a
 * read depends on it. Zeroed, it records nothing. Only the loop's thread uses it. */
#ifndef LUNODE_USAGE_H
#define LUNODE_USAGE_H

#include <stdbool.h>
#include <stddef.h>
#include <stdint.h>

/* All fields are private. */
struct ln_usage {
    uint32_t *marks; /* NULL, or a hash table whose slots several rows may share */
    size_t mask;
    uint32_t mark;
    size_t rows, limit; /* since the last call of on_work, and at which it is called */
    void (*on_work)(void *arg);
    void *arg;
};

void ln_usage_free(struct ln_usage *u);

/* As ln_store_mark_use, ln_store_last_use and ln_store_on_work. */
int ln_usage_set_mark(struct ln_usage *u, uint32_t mark, bool small);
uint32_t ln_usage_last_mark(const struct ln_usage *u, uint64_t hash);
void ln_usage_on_work(struct ln_usage *u, size_t rows, void (*fn)(void *arg), void *arg);

static inline void ln_usage_touch(struct ln_usage *u, uint64_t hash) {
    if (u->marks)
        u->marks[hash & u->mask] = u->mark;
}

static inline void ln_usage_count_work(struct ln_usage *u, size_t rows, size_t bytes) {
    if (!u->on_work)
        return;
    u->rows += rows + bytes / 1024;
    if (u->rows >= u->limit) {
        u->rows = 0;
        u->on_work(u->arg);
    }
}

#endif
