/* The inside of a simulated process, for sim_process.c and sim_system.c. */
#ifndef LUNODE_BINDINGS_SIM_PROCESS_H
#define LUNODE_BINDINGS_SIM_PROCESS_H

#include "lua_process.h"

struct ln_sim_process {
    struct ln_process base;
    int fd;            /* stands for the process; see system.h */
    lua_State *values; /* never runs: its stack holds the values of enum ln_sim_value */
    /* Runs the system calls. It has no hooks, so a node's time limit cannot raise or yield in the
     * middle of the core's code. */
    lua_State *kernel;
    struct ln_async completions;
    lua_Integer boxes, calls; /* so far; in this call of `run` */
    double rate;              /* of its monotonic clock */
    double now;               /* while running: the world's time */
    bool running;
    bool touched; /* Lua has run in this phase, and may have blocked or paused the process */
};

/* Further values on the stack of `values`. */
enum { LN_SIM_WORLD = LN_SIM_TRY_TRACEBACK + 1, LN_SIM_ERRNOS, LN_SIM_RESULT, LN_SIM_KERNEL };

/* The process of a descriptor. NULL if it has ended, and for a finalizer: that runs at an arbitrary
 * time, and usually because the whole world is garbage. */
struct ln_sim_process *ln_sim_find(int fd);

int64_t ln_sim_clock(int process);

/* As in struct ln_sim_ops. */
void ln_sim_report(lua_State *L, struct ln_process *p, int cause);
void ln_sim_note_close(struct ln_process *p, int fd, int status);

extern const struct ln_system ln_sim_system;

/* Pushes a table of errno values by name, with our own statuses. */
void ln_sim_push_errnos(lua_State *L);

#endif
