#include "store_group_commit.h"

#include "loop.h"
#include "store_files.h"
#include "store_simulator.h"

#include <lauxlib.h>
#include <stdlib.h>

static bool is_due(const struct ln_group_commit *g) {
    return g->process && !g->process->dead && (g->is_due || ln_store_has_new_writes(g->store));
}

/* Only a restart shows what the disk holds. Exiting also drops the replies that are queued. */
static void exit_with(lua_State *L, struct ln_store_sim *sim, const char *cause) {
    const char *text = lua_pushfstring(L, "exiting, because a group commit has failed: %s", cause);
    if (sim) {
        ln_simulator_exit(L, sim, text);
        return;
    }
    ln_log_error(L, lua_gettop(L));
    exit(EXIT_FAILURE);
}

void ln_group_commit_run(lua_State *L, struct ln_group_commit *g) {
    if (!is_due(g))
        return;
    struct ln_detail detail;
    g->is_due = false;
    ln_job_cancel(&g->wake);
    if (ln_store_commit(g->store, true, &detail) != LN_OK) {
        (void)ln_uncommitted_end(g->uncommitted);
        exit_with(L, g->sim, detail.text);
    }
}

static int call_run(lua_State *L) {
    ln_group_commit_run(L, lua_touserdata(L, 1));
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
    ln_loop_defer(g->process->loop, &g->wake, on_wake);
}

void ln_group_commit_stop(struct ln_group_commit *g) {
    if (g->process && g->process->loop) {
        ln_hook_remove(g->process->loop, &g->hook);
        ln_job_cancel(&g->wake);
    }
    g->process = NULL;
}
