/* The functions of libsodium that lunode.password_io runs on its thread. lunode.mac, which links
 * libsodium and is never unloaded, puts a pointer to them into the registry. */
#ifndef LUNODE_BINDINGS_PASSWORD_FUNCTIONS_H
#define LUNODE_BINDINGS_PASSWORD_FUNCTIONS_H

#include <stddef.h>

#define LN_PASSWORD_FUNCTIONS "lunode.password_functions"
#define LN_PASSWORD_HASH_SIZE 128

/* Both return 1, 0 if the password does not match, or -1 if there is not enough memory. */
struct ln_password_functions {
    int (*hash)(char hash[LN_PASSWORD_HASH_SIZE], const char *password, size_t len);
    int (*verify)(const char *hash, const char *password, size_t len);
};

#endif
