/* A long job on Lua tables that runs in slices. It is a sequence of short steps, between which it
 * reports its work to a Lua function that may yield. All that a step needs later is in the job or
 * on the Lua stack, which survives a yield. */
#ifndef LUNODE_BINDINGS_TABLE_JOB_H
#define LUNODE_BINDINGS_TABLE_JOB_H

#include "msgpack_value.h"

/* The stack of a job: the three arguments of its function, the job, and then its own values. */
enum { LN_JOB_STATE = 1, LN_JOB_SPEND, LN_JOB_PAIRS, LN_JOB_SELF, LN_JOB_OWN };

struct ln_table_job;
typedef void ln_table_step_fn(lua_State *L, struct ln_table_job *job);

/* The first member of each kind of job. */
struct ln_table_job {
    ln_table_step_fn *step; /* NULL: it has ended */
    int results;            /* on top of the stack, once it has ended */
    size_t work;            /* fields that are not reported yet */
    const struct ln_msgpack_types *types;
    bool has_own_order; /* `pairs` is the simulator's, whose order a seed repeats */
};

/* Checks the arguments, and pushes a job of this size that is zero but for its first member. */
void *ln_table_job_new(lua_State *L, size_t size, ln_table_step_fn *first);

/* Runs the job to its end. The Lua function has to return this call's result. */
int ln_table_job_run(lua_State *L);

/* A traversal is three values on the stack: the table, an iterator and the current key. */
enum { LN_TRAVERSAL = 3 };

/* Turns the table on top of the stack into a traversal, in the order of `pairs`. */
void ln_traversal_begin(lua_State *L, const struct ln_table_job *job);

/* Advances the traversal on top of the stack, and pushes the value. At its end, returns false and
 * leaves only its table. */
bool ln_traversal_next(lua_State *L, const struct ln_table_job *job);

/* The functions of lunode.table_walk. */
int ln_table_list(lua_State *L);
int ln_table_encode(lua_State *L);

#endif
