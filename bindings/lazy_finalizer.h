/* Shared with the tuned interpreter: share/dev/tuning/young.c. */
#ifndef LUNODE_BINDINGS_LAZY_FINALIZER_H
#define LUNODE_BINDINGS_LAZY_FINALIZER_H

/* A metatable has this key if the collector may take its time to call its `__gc`. It is a number
 * because the collector could not look up a string without an allocation. */
#define LN_LAZY_FINALIZER 0x6c617a79

#endif
