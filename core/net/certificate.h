/* Reads the fields of an X.509 certificate with OpenSSL. It verifies nothing. Internal. */
#ifndef LUNODE_CERTIFICATE_H
#define LUNODE_CERTIFICATE_H

#include "tls.h"

#include <openssl/types.h>

enum ln_certificate_field {
    LN_CERT_SUBJECT, /* this and the issuer as in RFC 2253, in UTF-8 */
    LN_CERT_ISSUER,
    LN_CERT_COMMON_NAME, /* only if the subject has exactly one */
    LN_CERT_DNS_NAME,    /* this and the following ones: once for each alternative name */
    LN_CERT_IP_ADDRESS,
    LN_CERT_URI,
    LN_CERT_EMAIL,
};

/* The text is not terminated, and may contain any byte. The function must return. */
typedef void (*ln_certificate_fn)(enum ln_certificate_field field, const char *text, size_t len,
                                  void *arg);

/* Calls fn for each field, and stores the validity period. LN_OK; -EINVAL if the bytes are not a
 * certificate in DER; -ENOMEM. */
int ln_certificate_read(const uint8_t *der, size_t len, ln_certificate_fn fn, void *arg,
                        struct ln_tls_certificate *validity);

/* Converts to Unix time. A malformed time counts as the epoch, so such a certificate is reported as
 * expired. */
int64_t ln_certificate_time(const ASN1_TIME *time);

#endif
