/* resp.names: the names of commands, and the Lua values that they stand for, looked up in the bytes
 * of a message, in any case, without making a string. */
#ifndef LUNODE_BINDINGS_RESP_NAMES_H
#define LUNODE_BINDINGS_RESP_NAMES_H

#include "common.h"
#include "view.h"

#include <stdbool.h>
#include <stdint.h>

#define LN_RESP_NAMES_TYPE "lunode.resp.names"

enum {
    LN_RESP_NAME_MAX = 64,
    LN_RESP_SHORT = 3,    /* arguments of a short message, at most; */
    LN_RESP_LISTED = 255, /* of one whose arguments come as a list */
};

struct ln_resp_name {
    char name[LN_RESP_NAME_MAX]; /* in lower case */
    uint8_t len;                 /* 0: free */
    uint8_t min, max;            /* arguments */
    uint8_t views;               /* the first argument that comes as a view, as all after it */
    uint8_t member;              /* the argument that names a member of its key's, or 0 */
    bool copies;                 /* a list comes as a table */
    uint8_t listed;              /* so many, or more, come as one view of a list */
};

/* A userdata; its user value is the list of values, by the place of their names, from 1 on. */
struct ln_resp_names;

/* The place of a name that is bound for so many arguments, or -1. */
int ln_resp_names_find(const struct ln_resp_names *names, const char *name, size_t len,
                       size_t count);
const struct ln_resp_name *ln_resp_names_at(const struct ln_resp_names *names, int place);

/* Pushes the arguments of a short message as its name is bound: strings, views, or one view of all.
 * Returns the number of values. The views borrow from `args` until ln_views_end. */
static inline int ln_resp_names_push_arguments(lua_State *L, const struct ln_resp_name *name,
                                               const struct ln_view_list *args) {
    if (args->count >= name->listed) {
        ln_view_push_list(L, 1, args);
        if (name->copies) {
            ln_push_words(L, lua_gettop(L), lua_gettop(L));
            lua_replace(L, -2);
        }
        return 1;
    }
    for (size_t i = 0; i < args->count; i++) {
        const char *data = args->base + args->spans[i].off;
        if (i + 1 >= name->views)
            ln_view_push(L, (int)i + 1, data, args->spans[i].len);
        else
            lua_pushlstring(L, data, args->spans[i].len);
    }
    return (int)args->count;
}

/* Pushes a new, empty one. */
int ln_resp_names_new(lua_State *L);

/* The names at index, or NULL where it is something else. */
struct ln_resp_names *ln_resp_names_test(lua_State *L, int index);

/* Creates the type, once per state. */
void ln_resp_names_type(lua_State *L);

#endif
