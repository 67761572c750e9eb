#include "store_group_commit.h"

#include "loop.h"
#include "store_box.h"
#include "store_files.h"
#include "store_guard.h"

#include <lauxlib.h>

static bool is_due(const struct ln_group_commit *g) {
    return g->process && !g->process->dead && (g->is_due || ln_store_has_new_writes(g->store));
}

/* Only a restart shows what the disk holds. Exiting also drops the replies that are queued. */
void ln_group_commit_fail(lua_State *L, struct ln_group_commit *g, const char *cause) {
    const char *text = lua_pushfstring(L, "exiting, because a group commit has failed: %s", cause);
    ln_store_exit(L, LN_OWNER(struct store_box, group, g), text);
}

static void end_batch(struct ln_group_commit *g) {
    g->process->due_stores -= g->is_due && g->uncommitted->store;
    g->is_due = g->has_savepoint = false;
    ln_job_cancel(&g->wake);
}

void ln_group_commit_run(lua_State *L, struct ln_group_commit *g) {
    if (!is_due(g))
        return;
    struct ln_detail detail;
    if (ln_store_commit_guarded(g->store, true, &detail) != LN_OK) {
        ln_group_commit_fail(L, g, detail.text);
        return;
    }
    end_batch(g);
    ln_process_release_datagrams(g->process);
}

void ln_group_commit_finish(struct ln_group_commit *g) {
    if (!g->process || !g->is_due)
        return;
    end_batch(g);
    ln_process_release_datagrams(g->process);
}

/* The handle stays on the stack, so that the collector cannot close the store meanwhile. If it is
 * garbage already, the commit still has to precede the output. */
static int call_run(lua_State *L) {
    struct ln_group_commit *g = lua_touserdata(L, 1);
    ln_store_push_box(L, LN_OWNER(struct store_box, group, g));
    ln_group_commit_run(L, g);
    return 0;
}

static void on_hook(struct ln_hook *hook) {
    struct ln_group_commit *g = LN_OWNER(struct ln_group_commit, hook, hook);
    if (is_due(g))
        ln_process_call(g->process, call_run, g, 0);
}

void ln_group_commit_start(struct ln_group_commit *g) {
    ln_hook_add_last(g->process->loop, &g->hook, on_hook);
}

/* It is enough that the loop has run an iteration for it. */
static void on_wake(struct ln_job *job) {
    (void)job;
}

void ln_group_commit_request(struct ln_group_commit *g) {
    if (!g->process || !g->process->loop || g->is_due)
        return;
    g->is_due = true;
    g->process->due_stores += g->uncommitted->store != NULL; /* it has none if it is in memory */
    ln_loop_defer(g->process->loop, &g->wake, on_wake);
}

void ln_group_commit_stop(struct ln_group_commit *g) {
    if (g->process && g->process->loop) {
        ln_hook_remove(g->process->loop, &g->hook);
        ln_job_cancel(&g->wake);
    }
    g->process = NULL;
}
