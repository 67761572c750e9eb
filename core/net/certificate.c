#include "certificate.h"

#include <arpa/inet.h>
#include <errno.h>
#include <openssl/err.h>
#include <openssl/x509v3.h>
#include <string.h>
#include <time.h>

struct receiver {
    ln_certificate_fn fn;
    void *arg;
};

static bool report_name(const struct receiver *to, enum ln_certificate_field field,
                        const X509_NAME *name) {
    const unsigned long flags = XN_FLAG_RFC2253 & ~(unsigned long)ASN1_STRFLGS_ESC_MSB;
    BIO *bio = BIO_new(BIO_s_mem());
    bool is_printed = bio && X509_NAME_print_ex(bio, name, 0, flags) >= 0;
    if (is_printed) {
        char *text = NULL;
        long len = BIO_get_mem_data(bio, &text);
        to->fn(field, len > 0 ? text : "", (size_t)len, to->arg);
    }
    BIO_free(bio);
    return is_printed;
}

/* With several, programs would disagree on which one names the client. */
static void report_common_name(const struct receiver *to, const X509_NAME *subject) {
    int at = X509_NAME_get_index_by_NID(subject, NID_commonName, -1);
    if (at < 0 || X509_NAME_get_index_by_NID(subject, NID_commonName, at) >= 0)
        return;
    unsigned char *text = NULL;
    int len =
        ASN1_STRING_to_UTF8(&text, X509_NAME_ENTRY_get_data(X509_NAME_get_entry(subject, at)));
    if (len > 0)
        to->fn(LN_CERT_COMMON_NAME, (const char *)text, (size_t)len, to->arg);
    OPENSSL_free(text);
}

static void report_string(const struct receiver *to, enum ln_certificate_field field,
                          const ASN1_STRING *string) {
    to->fn(field, (const char *)ASN1_STRING_get0_data(string), (size_t)ASN1_STRING_length(string),
           to->arg);
}

static void report_address(const struct receiver *to, const ASN1_OCTET_STRING *bytes) {
    char text[INET6_ADDRSTRLEN];
    int len = ASN1_STRING_length(bytes);
    if ((len == 4 || len == 16) &&
        inet_ntop(len == 4 ? AF_INET : AF_INET6, ASN1_STRING_get0_data(bytes), text, sizeof text))
        to->fn(LN_CERT_IP_ADDRESS, text, strlen(text), to->arg);
}

static void report_alternative_names(const struct receiver *to, const X509 *cert) {
    GENERAL_NAMES *names = X509_get_ext_d2i(cert, NID_subject_alt_name, NULL, NULL);
    for (int i = 0; i < sk_GENERAL_NAME_num(names); i++) {
        const GENERAL_NAME *name = sk_GENERAL_NAME_value(names, i);
        if (name->type == GEN_DNS)
            report_string(to, LN_CERT_DNS_NAME, name->d.dNSName);
        else if (name->type == GEN_URI)
            report_string(to, LN_CERT_URI, name->d.uniformResourceIdentifier);
        else if (name->type == GEN_EMAIL)
            report_string(to, LN_CERT_EMAIL, name->d.rfc822Name);
        else if (name->type == GEN_IPADD)
            report_address(to, name->d.iPAddress);
    }
    GENERAL_NAMES_free(names);
}

int64_t ln_certificate_time(const ASN1_TIME *time) {
    struct tm fields;
    return ASN1_TIME_to_tm(time, &fields) == 1 ? timegm(&fields) : 0;
}

int ln_certificate_read(const uint8_t *der, size_t len, ln_certificate_fn fn, void *arg,
                        struct ln_tls_certificate *validity) {
    const struct receiver to = {fn, arg};
    int rc = LN_OK;
    X509 *cert = d2i_X509(NULL, &der, (long)len);
    if (!cert) {
        rc = -EINVAL;
    } else if (!report_name(&to, LN_CERT_SUBJECT, X509_get_subject_name(cert)) ||
               !report_name(&to, LN_CERT_ISSUER, X509_get_issuer_name(cert))) {
        rc = -ENOMEM;
    } else {
        report_common_name(&to, X509_get_subject_name(cert));
        report_alternative_names(&to, cert);
        validity->not_before = ln_certificate_time(X509_get0_notBefore(cert));
        validity->not_after = ln_certificate_time(X509_get0_notAfter(cert));
    }
    X509_free(cert);
    ERR_clear_error();
    return rc;
}
