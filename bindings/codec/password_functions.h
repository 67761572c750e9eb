/* The function that lunode.password_io runs on its thread. lunode.mac, which links
 * libsodium and is never unloaded, puts a pointer to it into the registry. */
#ifndef LUNODE_BINDINGS_PASSWORD_FUNCTIONS_H
#define LUNODE_BINDINGS_PASSWORD_FUNCTIONS_H

#include <stdbool.h>
#include <stddef.h>

#define LN_PASSWORD_FUNCTIONS "lunode.password_functions"
#define LN_PASSWORD_HASH_SIZE 128

/* Verifies `hash`, or writes it. Returns 1, 0 for a wrong password, or -1 without memory. */
typedef int ln_password_fn(bool verifies, char *hash, const char *password, size_t len);

#endif
