/* Finds OpenSSL's shared library at run time. The including file is compiled with LUNODE_LIBSSL. */
#ifndef LUNODE_OPENSSL_LIBRARY_H
#define LUNODE_OPENSSL_LIBRARY_H

#include "status.h"

#include <dlfcn.h>
#include <errno.h>

/* A handle in which dlsym finds libssl and libcrypto; or NULL, and the reason in detail. `user`
 * names the feature for that message. */
static inline void *open_openssl(const char *user, struct ln_detail *detail) {
    void *library = dlopen(LUNODE_LIBSSL, RTLD_NOW | RTLD_LOCAL);
    if (library)
        return library;
    ln_detail_set(detail, -ENOSYS,
                  "%s needs OpenSSL, which cannot be loaded: %s; install OpenSSL's shared library",
                  user, dlerror());
    /* The relocatable archive has a copy. The system's is preferred, because it gets security
     * updates and knows where the trusted certificates are. */
    return dlopen("$ORIGIN/../lib/lunode/openssl/" LUNODE_LIBSSL, RTLD_NOW | RTLD_LOCAL);
}

#endif
