/* Included before the files of Lua that write to tables.
 *
 * If a table is written to after it was marked, Lua traverses it again in the atomic step that ends
 * the marking. Under random writes that is nearly every table. Marking the new value instead, as
 * Lua does for upvalues and metatables, leaves no such work. The generational mode keeps Lua's
 * barrier, because this one would promote every value that is stored in an old table. */
#define LUA_CORE
#include "lprefix.h"

#include "lgc.h"

#undef luaC_barrierback
#define luaC_barrierback(L, p, v)                                                                  \
    (!(iscollectable(v) && isblack(p) && iswhite(gcvalue(v))) ? cast_void(0)                       \
     : G(L)->gckind == KGC_INC                                ? luaC_barrier_(L, p, gcvalue(v))    \
                                                              : luaC_barrierback_(L, p))
