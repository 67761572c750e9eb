/* Shared with the tuned interpreter: share/dev/tuning/young.c. */
#ifndef LUNODE_BINDINGS_LAZY_FINALIZER_H
#define LUNODE_BINDINGS_LAZY_FINALIZER_H

#include <stddef.h>

/* A metatable has this key if the collector may take its time to call its `__gc`. It is a number
 * because the collector could not look up a string without an allocation. */
#define LN_LAZY_FINALIZER 0x6c617a79

/* Memory outside of Lua's heap that such objects hold, if a script can make it large. Its growth
 * counts like the heap's. Weak, because the bindings and the interpreter also link separately. */
__attribute__((weak)) _Thread_local size_t ln_lazy_bytes;

#endif
