/* OpenSSL, loaded with the first context: to link it would cost every node that has no TLS 2 MiB,
 * and a third of the time in which it starts. After this header its functions are called by their
 * names, as always. Each file that includes it has to call load_openssl first. */
#ifndef LUNODE_OPENSSL_LOADED_H
#define LUNODE_OPENSSL_LOADED_H

#include "openssl_library.h"

#include <openssl/err.h>
#include <openssl/ssl.h>
#include <openssl/x509v3.h>
#include <stdint.h>
#include <time.h>

/* clang-format off */
#define OPENSSL_MAP(X) \
    X(ASN1_TIME_to_tm) X(BIO_clear_flags) X(BIO_free) X(BIO_get_data) X(BIO_get_new_index) \
    X(BIO_meth_new) X(BIO_meth_set_ctrl) X(BIO_meth_set_read) X(BIO_meth_set_write) X(BIO_new) \
    X(BIO_set_data) X(BIO_set_flags) X(BIO_set_init) X(ERR_clear_error) X(ERR_peek_last_error) \
    X(ERR_reason_error_string) X(OPENSSL_sk_num) X(OPENSSL_sk_value) X(SSL_CIPHER_get_name) \
    X(SSL_CTX_check_private_key) X(SSL_CTX_ctrl) X(SSL_CTX_free) X(SSL_CTX_get0_certificate) \
    X(SSL_CTX_get_cert_store) X(SSL_CTX_load_verify_file) X(SSL_CTX_new) \
    X(SSL_CTX_set_alpn_protos) X(SSL_CTX_set_alpn_select_cb) X(SSL_CTX_set_client_CA_list) \
    X(SSL_CTX_set_default_passwd_cb) X(SSL_CTX_set_default_verify_paths) X(SSL_CTX_set_options) \
    X(SSL_CTX_set_session_id_context) X(SSL_CTX_set_verify) X(SSL_CTX_use_PrivateKey_file) \
    X(SSL_CTX_use_certificate_chain_file) X(SSL_ctrl) X(SSL_do_handshake) X(SSL_free) \
    X(SSL_get0_alpn_selected) X(SSL_get0_param) X(SSL_get0_peer_certificate) \
    X(SSL_get_current_cipher) X(SSL_get_error) X(SSL_get_verify_mode) X(SSL_get_verify_result) \
    X(SSL_get_version) X(SSL_is_server) X(SSL_load_client_CA_file) X(SSL_new) X(SSL_read) \
    X(SSL_select_next_proto) X(SSL_set1_host) X(SSL_set_accept_state) X(SSL_set_bio) \
    X(SSL_set_connect_state) X(SSL_shutdown) X(SSL_want) X(SSL_write) X(TLS_client_method) \
    X(TLS_server_method) X(X509_NAME_oneline) X(X509_STORE_CTX_free) X(X509_STORE_CTX_get_error) \
    X(X509_STORE_CTX_init) X(X509_STORE_CTX_new) X(X509_VERIFY_PARAM_set1_ip_asc) \
    X(X509_get0_notAfter) X(X509_get0_notBefore) X(X509_get_subject_name) X(X509_verify_cert) \
    X(X509_verify_cert_error_string) X(SSL_CTX_load_verify_dir) X(X509_VERIFY_PARAM_set1_ip) \
    X(i2d_X509) X(ASN1_STRING_get0_data) X(ASN1_STRING_length) X(ASN1_STRING_to_UTF8) X(BIO_ctrl) \
    X(BIO_s_mem) X(CRYPTO_free) X(GENERAL_NAMES_free) X(X509_NAME_ENTRY_get_data) \
    X(X509_NAME_get_entry) X(X509_NAME_get_index_by_NID) X(X509_NAME_print_ex) X(X509_free) \
    X(X509_get_ext_d2i) X(X509_get_issuer_name) X(d2i_X509)
/* clang-format on */

static struct {
/* NOLINTNEXTLINE(bugprone-macro-parentheses) */
#define OPENSSL_POINTER(name) __typeof__(&(name)) name;
    OPENSSL_MAP(OPENSSL_POINTER)
#undef OPENSSL_POINTER
} openssl;

/* LN_OK, or -ENOSYS with what is missing. */
static int load_openssl(struct ln_detail *detail) {
    if (openssl.SSL_new)
        return LN_OK;
    void *library = open_openssl("TLS", detail);
    if (!library)
        return -ENOSYS;
#define OPENSSL_LOAD(name)                                                                         \
    *(void **)&openssl.name = dlsym(library, #name);                                               \
    if (!openssl.name)                                                                             \
        return ln_detail_set(detail, -ENOSYS, "%s", dlerror());
    OPENSSL_MAP(OPENSSL_LOAD)
#undef OPENSSL_LOAD
    return LN_OK;
}

#define ASN1_STRING_get0_data              openssl.ASN1_STRING_get0_data
#define ASN1_STRING_length                 openssl.ASN1_STRING_length
#define ASN1_STRING_to_UTF8                openssl.ASN1_STRING_to_UTF8
#define ASN1_TIME_to_tm                    openssl.ASN1_TIME_to_tm
#define BIO_clear_flags                    openssl.BIO_clear_flags
#define BIO_ctrl                           openssl.BIO_ctrl
#define BIO_free                           openssl.BIO_free
#define BIO_get_data                       openssl.BIO_get_data
#define BIO_get_new_index                  openssl.BIO_get_new_index
#define BIO_meth_new                       openssl.BIO_meth_new
#define BIO_meth_set_ctrl                  openssl.BIO_meth_set_ctrl
#define BIO_meth_set_read                  openssl.BIO_meth_set_read
#define BIO_meth_set_write                 openssl.BIO_meth_set_write
#define BIO_new                            openssl.BIO_new
#define BIO_s_mem                          openssl.BIO_s_mem
#define BIO_set_data                       openssl.BIO_set_data
#define BIO_set_flags                      openssl.BIO_set_flags
#define BIO_set_init                       openssl.BIO_set_init
#define CRYPTO_free                        openssl.CRYPTO_free
#define ERR_clear_error                    openssl.ERR_clear_error
#define ERR_peek_last_error                openssl.ERR_peek_last_error
#define ERR_reason_error_string            openssl.ERR_reason_error_string
#define GENERAL_NAMES_free                 openssl.GENERAL_NAMES_free
#define OPENSSL_sk_num                     openssl.OPENSSL_sk_num
#define OPENSSL_sk_value                   openssl.OPENSSL_sk_value
#define SSL_CIPHER_get_name                openssl.SSL_CIPHER_get_name
#define SSL_CTX_check_private_key          openssl.SSL_CTX_check_private_key
#define SSL_CTX_ctrl                       openssl.SSL_CTX_ctrl
#define SSL_CTX_free                       openssl.SSL_CTX_free
#define SSL_CTX_get0_certificate           openssl.SSL_CTX_get0_certificate
#define SSL_CTX_get_cert_store             openssl.SSL_CTX_get_cert_store
#define SSL_CTX_load_verify_dir            openssl.SSL_CTX_load_verify_dir
#define SSL_CTX_load_verify_file           openssl.SSL_CTX_load_verify_file
#define SSL_CTX_new                        openssl.SSL_CTX_new
#define SSL_CTX_set_alpn_protos            openssl.SSL_CTX_set_alpn_protos
#define SSL_CTX_set_alpn_select_cb         openssl.SSL_CTX_set_alpn_select_cb
#define SSL_CTX_set_client_CA_list         openssl.SSL_CTX_set_client_CA_list
#define SSL_CTX_set_default_passwd_cb      openssl.SSL_CTX_set_default_passwd_cb
#define SSL_CTX_set_default_verify_paths   openssl.SSL_CTX_set_default_verify_paths
#define SSL_CTX_set_options                openssl.SSL_CTX_set_options
#define SSL_CTX_set_session_id_context     openssl.SSL_CTX_set_session_id_context
#define SSL_CTX_set_verify                 openssl.SSL_CTX_set_verify
#define SSL_CTX_use_PrivateKey_file        openssl.SSL_CTX_use_PrivateKey_file
#define SSL_CTX_use_certificate_chain_file openssl.SSL_CTX_use_certificate_chain_file
#define SSL_ctrl                           openssl.SSL_ctrl
#define SSL_do_handshake                   openssl.SSL_do_handshake
#define SSL_free                           openssl.SSL_free
#define SSL_get0_alpn_selected             openssl.SSL_get0_alpn_selected
#define SSL_get0_param                     openssl.SSL_get0_param
#define SSL_get0_peer_certificate          openssl.SSL_get0_peer_certificate
#define SSL_get_current_cipher             openssl.SSL_get_current_cipher
#define SSL_get_error                      openssl.SSL_get_error
#define SSL_get_verify_mode                openssl.SSL_get_verify_mode
#define SSL_get_verify_result              openssl.SSL_get_verify_result
#define SSL_get_version                    openssl.SSL_get_version
#define SSL_is_server                      openssl.SSL_is_server
#define SSL_load_client_CA_file            openssl.SSL_load_client_CA_file
#define SSL_new                            openssl.SSL_new
#define SSL_read                           openssl.SSL_read
#define SSL_select_next_proto              openssl.SSL_select_next_proto
#define SSL_set1_host                      openssl.SSL_set1_host
#define SSL_set_accept_state               openssl.SSL_set_accept_state
#define SSL_set_bio                        openssl.SSL_set_bio
#define SSL_set_connect_state              openssl.SSL_set_connect_state
#define SSL_shutdown                       openssl.SSL_shutdown
#define SSL_want                           openssl.SSL_want
#define SSL_write                          openssl.SSL_write
#define TLS_client_method                  openssl.TLS_client_method
#define TLS_server_method                  openssl.TLS_server_method
#define X509_NAME_ENTRY_get_data           openssl.X509_NAME_ENTRY_get_data
#define X509_NAME_get_entry                openssl.X509_NAME_get_entry
#define X509_NAME_get_index_by_NID         openssl.X509_NAME_get_index_by_NID
#define X509_NAME_oneline                  openssl.X509_NAME_oneline
#define X509_NAME_print_ex                 openssl.X509_NAME_print_ex
#define X509_STORE_CTX_free                openssl.X509_STORE_CTX_free
#define X509_STORE_CTX_get_error           openssl.X509_STORE_CTX_get_error
#define X509_STORE_CTX_init                openssl.X509_STORE_CTX_init
#define X509_STORE_CTX_new                 openssl.X509_STORE_CTX_new
#define X509_VERIFY_PARAM_set1_ip          openssl.X509_VERIFY_PARAM_set1_ip
#define X509_VERIFY_PARAM_set1_ip_asc      openssl.X509_VERIFY_PARAM_set1_ip_asc
#define X509_free                          openssl.X509_free
#define X509_get0_notAfter                 openssl.X509_get0_notAfter
#define X509_get0_notBefore                openssl.X509_get0_notBefore
#define X509_get_ext_d2i                   openssl.X509_get_ext_d2i
#define X509_get_issuer_name               openssl.X509_get_issuer_name
#define X509_get_subject_name              openssl.X509_get_subject_name
#define X509_verify_cert                   openssl.X509_verify_cert
#define X509_verify_cert_error_string      openssl.X509_verify_cert_error_string
#define d2i_X509                           openssl.d2i_X509
#define i2d_X509                           openssl.i2d_X509

/* A malformed time counts as the epoch, so such a certificate is reported as expired. */
static int64_t unix_time(const ASN1_TIME *time) {
    struct tm fields;
    return ASN1_TIME_to_tm(time, &fields) == 1 ? timegm(&fields) : 0;
}

#endif
