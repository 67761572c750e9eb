/* SHA-1, by which scripts are called. It protects nothing here. */

/* OpenSSL 3 deprecates SHA1_Init. Its replacement looks the algorithm up for each digest, which
 * costs more than hashing a short script, and can fail under the configuration of one member. */
#define OPENSSL_API_COMPAT 10101

#include "script.h"

#include <openssl/sha.h>

void ln_script_sha1(const void *data, size_t len, char digits[40]) {
    unsigned char sum[SHA_DIGEST_LENGTH];
    SHA_CTX state;
    SHA1_Init(&state);
    SHA1_Update(&state, data, len);
    SHA1_Final(sum, &state);
    for (size_t i = 0; i < sizeof sum; i++) {
        digits[2 * i] = "0123456789abcdef"[sum[i] >> 4];
        digits[2 * i + 1] = "0123456789abcdef"[sum[i] & 15];
    }
}
