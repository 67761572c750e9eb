/* Lists the tables of a state breadth first, and finds the first value that is not plain data.
 * Another job can extend a listing, to use each table while it is in the processor's cache. */
#ifndef LUNODE_BINDINGS_TABLE_LIST_H
#define LUNODE_BINDINGS_TABLE_LIST_H

#include "table_job.h"

/* On the stack: the lists of a lunode.table_graph, and then the values of the extension. */
enum { LN_LIST_TABLES = LN_JOB_OWN, LN_LIST_NUMBERS, LN_LIST_LEVELS, LN_LIST_IS_LEAF, LN_LIST_OWN };

struct ln_listing {
    struct ln_table_job job;
    lua_Integer number, last;     /* positions of the current table, and of the last one found */
    lua_Integer depth, level_end; /* the levels so far, and the position of the last one's end */
    size_t scalars, subtables;    /* fields of the current table */
    bool is_shared;
    ln_table_step_fn *between; /* the step before the first table, and after each one */
    /* Gets each field that is a table, with its key on top of the stack. May be NULL. */
    void (*on_subtable)(lua_State *L, struct ln_listing *listing, lua_Integer position);
};

/* As ln_table_job_new, and pushes the lists. */
void *ln_listing_new(lua_State *L, size_t size, ln_table_step_fn *between);

/* Starts to list the next table. If that is not plain data, the job ends with the results that
 * lunode.meta.lua describes. REQUIRES: number < last. */
void ln_listing_next(lua_State *L, struct ln_listing *listing);

#endif
