/* lunode.openssl: digests, HMAC and signatures by OpenSSL. Types in lunode.meta.lua.
 * lunode.crypto checks the arguments and chooses the algorithms.
 *
 * OpenSSL's error queue is left empty, because TLS connections on this thread read it. */
#include "common.h"

#include <limits.h>
#include <openssl/core_names.h>
#include <openssl/ec.h>
#include <openssl/err.h>
#include <openssl/param_build.h>
#include <openssl/pem.h>
#include <string.h>

#define HASHER_TYPE "lunode.crypto.hasher"
#define KEY_TYPE    "lunode.crypto.key"

enum {
    MAX_SIGNATURE = 2048, /* bytes; that of the largest RSA key that OpenSSL verifies */
    MAX_NUMBERS = 8,      /* those of a private RSA key */
    P256_SIZE = 32,
    ED25519_SIZE = 32,
};

/* Empties the error queue, and returns the reason of its first error. */
static const char *take_reason(void) {
    const char *reason = ERR_reason_error_string(ERR_peek_error());
    ERR_clear_error();
    return reason ? reason : "no reason given";
}

static int fail(lua_State *L, const char *what) {
    return luaL_error(L, "OpenSSL cannot %s: %s", what, take_reason());
}

static const unsigned char *check_bytes(lua_State *L, int index, size_t *len) {
    luaL_checktype(L, index, LUA_TSTRING);
    return (const unsigned char *)lua_tolstring(L, index, len);
}

/* ---- digests and HMAC */

/* It has one of the contexts until it is finished. User value 1 is then the result. */
struct hasher {
    EVP_MD_CTX *digest;
    EVP_MAC_CTX *mac;
};

enum { HASHER_KIB = 1 }; /* about the size of OpenSSL's state */

static int hasher_close(lua_State *L) {
    struct hasher *h = luaL_checkudata(L, 1, HASHER_TYPE);
    if (h->digest || h->mac)
        ln_native_remove(HASHER_KIB);
    EVP_MD_CTX_free(h->digest);
    EVP_MAC_CTX_free(h->mac);
    *h = (struct hasher){0};
    return 0;
}

static struct hasher *check_hasher(lua_State *L) {
    struct hasher *h = luaL_checkudata(L, 1, HASHER_TYPE);
    if (!h->digest && !h->mac)
        luaL_error(L, "the hasher is finished; create a new one");
    return h;
}

static int hasher_update(lua_State *L) {
    ln_check_excess(L, 3, "hasher:update", "call it once for each string");
    struct hasher *h = check_hasher(L);
    size_t len;
    const unsigned char *bytes = check_bytes(L, 2, &len);
    int ok = h->mac ? EVP_MAC_update(h->mac, bytes, len) : EVP_DigestUpdate(h->digest, bytes, len);
    if (!ok)
        return fail(L, "compute the digest");
    lua_settop(L, 1);
    return 1;
}

static int hasher_finish(lua_State *L) {
    ln_check_excess(L, 2, "hasher:finish", "pass it to `update`");
    luaL_checkudata(L, 1, HASHER_TYPE);
    if (lua_getiuservalue(L, 1, 1) == LUA_TSTRING)
        return 1;
    struct hasher *h = check_hasher(L);
    unsigned char sum[EVP_MAX_MD_SIZE];
    size_t mac_len = 0;
    unsigned digest_len = 0;
    int ok = h->mac ? EVP_MAC_final(h->mac, sum, &mac_len, sizeof sum)
                    : EVP_DigestFinal_ex(h->digest, sum, &digest_len);
    size_t len = h->mac ? mac_len : digest_len;
    hasher_close(L);
    if (!ok)
        return fail(L, "compute the digest");
    lua_pushlstring(L, (const char *)sum, len);
    lua_pushvalue(L, -1);
    lua_setiuservalue(L, 1, 1);
    return 1;
}

static bool start_hmac(struct hasher *h, const char *name, const unsigned char *key, size_t len) {
    EVP_MAC *hmac = EVP_MAC_fetch(NULL, "HMAC", NULL);
    h->mac = hmac ? EVP_MAC_CTX_new(hmac) : NULL;
    EVP_MAC_free(hmac);
    OSSL_PARAM params[] = {
        OSSL_PARAM_utf8_string(OSSL_MAC_PARAM_DIGEST, (char *)name, strlen(name)), OSSL_PARAM_END};
    return h->mac && EVP_MAC_init(h->mac, key, len, params);
}

static bool start_digest(struct hasher *h, const char *name) {
    h->digest = EVP_MD_CTX_new();
    return h->digest && EVP_DigestInit_ex(h->digest, EVP_get_digestbyname(name), NULL);
}

static int openssl_hasher(lua_State *L) {
    const char *name = luaL_checkstring(L, 1);
    size_t len = 0;
    const unsigned char *key = lua_isnoneornil(L, 2) ? NULL : check_bytes(L, 2, &len);
    struct hasher *h = lua_newuserdatauv(L, sizeof *h, 1);
    *h = (struct hasher){0};
    luaL_setmetatable(L, HASHER_TYPE);
    bool ok = key ? start_hmac(h, name, key, len) : start_digest(h, name);
    if (h->digest || h->mac)
        ln_native_add(L, HASHER_KIB);
    return ok ? 1 : fail(L, "start the digest");
}

/* ---- keys */

struct key {
    EVP_PKEY *pkey;
    bool is_private;
};

static int key_close(lua_State *L) {
    struct key *key = luaL_checkudata(L, 1, KEY_TYPE);
    EVP_PKEY_free(key->pkey);
    key->pkey = NULL;
    return 0;
}

static struct key *check_key(lua_State *L) {
    struct key *key = luaL_checkudata(L, 1, KEY_TYPE);
    if (!key->pkey)
        luaL_error(L, "the key is closed");
    return key;
}

static struct key *new_key(lua_State *L) {
    struct key *key = lua_newuserdatauv(L, sizeof *key, 0);
    *key = (struct key){0};
    luaL_setmetatable(L, KEY_TYPE);
    return key;
}

/* Returns the key on top of the stack; or nil and the reason, if it was not read. */
static int return_key(lua_State *L, bool is_read) {
    const char *reason = take_reason();
    if (is_read)
        return 1;
    lua_pushnil(L);
    lua_pushstring(L, reason);
    return 2;
}

/* Without it, OpenSSL would ask at the terminal. */
/* NOLINTNEXTLINE(readability-non-const-parameter) */
static int no_password(char *buffer, int size, int is_writing, void *data) {
    (void)buffer, (void)size, (void)is_writing, (void)data;
    return -1;
}

static int openssl_from_pem(lua_State *L) {
    enum { PRIVATE, PUBLIC, CERTIFICATE };
    static const char *const kinds[] = {"private", "public", "certificate", NULL};
    size_t len;
    const unsigned char *text = check_bytes(L, 1, &len);
    luaL_argcheck(L, len <= INT_MAX, 1, "less than 2 GiB expected");
    int kind = luaL_checkoption(L, 2, NULL, kinds);
    struct key *key = new_key(L);
    key->is_private = kind == PRIVATE;
    BIO *input = BIO_new_mem_buf(text, (int)len);
    if (!input)
        return fail(L, "read the key");
    if (kind == PRIVATE) {
        key->pkey = PEM_read_bio_PrivateKey(input, NULL, no_password, NULL);
    } else if (kind == PUBLIC) {
        key->pkey = PEM_read_bio_PUBKEY(input, NULL, no_password, NULL);
    } else {
        X509 *certificate = PEM_read_bio_X509(input, NULL, no_password, NULL);
        key->pkey = certificate ? X509_get_pubkey(certificate) : NULL;
        X509_free(certificate);
    }
    BIO_free(input);
    return return_key(L, key->pkey != NULL);
}

/* Converts the table at index 2, from the names of parameters to strings. Does not raise. */
static OSSL_PARAM *build_params(lua_State *L, const char *type) {
    OSSL_PARAM_BLD *builder = OSSL_PARAM_BLD_new();
    BIGNUM *numbers[MAX_NUMBERS]; /* the builder borrows them */
    int count = 0;
    bool ok = builder != NULL;
    for (lua_pushnil(L); lua_next(L, 2); lua_pop(L, 1)) {
        ok = ok && lua_type(L, -2) == LUA_TSTRING && lua_type(L, -1) == LUA_TSTRING;
        if (!ok)
            continue;
        size_t len;
        const char *name = lua_tostring(L, -2), *value = lua_tolstring(L, -1, &len);
        if (strcmp(name, OSSL_PKEY_PARAM_GROUP_NAME) == 0) {
            ok = OSSL_PARAM_BLD_push_utf8_string(builder, name, value, len);
        } else if (strcmp(name, OSSL_PKEY_PARAM_PUB_KEY) == 0 || strcmp(type, "ED25519") == 0) {
            ok = OSSL_PARAM_BLD_push_octet_string(builder, name, value, len);
        } else if (count < MAX_NUMBERS && len <= INT_MAX) {
            BIGNUM *number = BN_bin2bn((const unsigned char *)value, (int)len, NULL);
            numbers[count++] = number;
            ok = number && OSSL_PARAM_BLD_push_BN(builder, name, number);
        } else {
            ok = false;
        }
    }
    OSSL_PARAM *params = ok ? OSSL_PARAM_BLD_to_param(builder) : NULL;
    OSSL_PARAM_BLD_free(builder);
    while (count > 0)
        BN_clear_free(numbers[--count]);
    return params;
}

static int openssl_from_params(lua_State *L) {
    const char *type = luaL_checkstring(L, 1);
    luaL_checktype(L, 2, LUA_TTABLE);
    bool is_private = lua_toboolean(L, 3);
    struct key *key = new_key(L);
    key->is_private = is_private;
    OSSL_PARAM *params = build_params(L, type);
    EVP_PKEY_CTX *context = EVP_PKEY_CTX_new_from_name(NULL, type, NULL);
    int parts = is_private ? EVP_PKEY_KEYPAIR : EVP_PKEY_PUBLIC_KEY;
    bool ok = params && context && EVP_PKEY_fromdata_init(context) == 1 &&
              EVP_PKEY_fromdata(context, &key->pkey, parts, params) == 1;
    EVP_PKEY_CTX_free(context);
    OSSL_PARAM_free(params);
    return return_key(L, ok);
}

static int openssl_is_pair(lua_State *L) {
    struct key *key = check_key(L);
    EVP_PKEY_CTX *context = EVP_PKEY_CTX_new_from_pkey(NULL, key->pkey, NULL);
    lua_pushboolean(L, context && EVP_PKEY_pairwise_check(context) == 1);
    EVP_PKEY_CTX_free(context);
    ERR_clear_error();
    return 1;
}

static int openssl_rsa_exponent(lua_State *L) {
    struct key *key = check_key(L);
    size_t exponent = 0;
    bool fits = EVP_PKEY_get_size_t_param(key->pkey, OSSL_PKEY_PARAM_RSA_E, &exponent);
    ERR_clear_error();
    lua_pushinteger(L, (lua_Integer)exponent);
    return fits ? 1 : 0;
}

static int openssl_ed25519_public(lua_State *L) {
    struct key *key = check_key(L);
    unsigned char bytes[ED25519_SIZE];
    size_t len = sizeof bytes;
    if (EVP_PKEY_get_raw_public_key(key->pkey, bytes, &len) != 1)
        return fail(L, "read the public key");
    lua_pushlstring(L, (const char *)bytes, len);
    return 1;
}

static int openssl_describe(lua_State *L) {
    if (!luaL_testudata(L, 1, KEY_TYPE))
        return 0;
    struct key *key = check_key(L);
    char curve[64];
    bool has_curve = EVP_PKEY_get_group_name(key->pkey, curve, sizeof curve, NULL);
    const char *type = EVP_PKEY_get0_type_name(key->pkey);
    int bits = EVP_PKEY_get_bits(key->pkey);
    ERR_clear_error();
    lua_createtable(L, 0, 4);
    ln_set_string(L, "type", type ? type : "unknown");
    ln_set_string(L, "curve", has_curve ? curve : NULL);
    ln_set_integer(L, "bits", bits);
    ln_set_boolean(L, "is_private", key->is_private);
    return 1;
}

/* ---- signatures */

static int openssl_sign(lua_State *L) {
    struct key *key = check_key(L);
    const char *digest = luaL_optstring(L, 2, NULL);
    size_t len, size = MAX_SIGNATURE;
    const unsigned char *message = check_bytes(L, 3, &len);
    unsigned char signature[MAX_SIGNATURE];
    EVP_MD_CTX *context = EVP_MD_CTX_new();
    bool ok = context &&
              EVP_DigestSignInit_ex(context, NULL, digest, NULL, NULL, key->pkey, NULL) == 1 &&
              EVP_DigestSign(context, signature, &size, message, len) == 1;
    EVP_MD_CTX_free(context);
    if (!ok)
        return fail(L, "sign with this key");
    ERR_clear_error();
    lua_pushlstring(L, (const char *)signature, size);
    return 1;
}

static int openssl_verify(lua_State *L) {
    struct key *key = check_key(L);
    const char *digest = luaL_checkstring(L, 2);
    size_t len, size;
    const unsigned char *message = check_bytes(L, 3, &len), *signature = check_bytes(L, 4, &size);
    EVP_MD_CTX *context = EVP_MD_CTX_new();
    bool is_ready =
        context && EVP_DigestVerifyInit_ex(context, NULL, digest, NULL, NULL, key->pkey, NULL) == 1;
    bool is_valid = is_ready && EVP_DigestVerify(context, signature, size, message, len) == 1;
    EVP_MD_CTX_free(context);
    if (!is_ready)
        return fail(L, "verify with this key");
    ERR_clear_error();
    lua_pushboolean(L, is_valid);
    return 1;
}

static int openssl_p256_from_der(lua_State *L) {
    size_t len;
    const unsigned char *der = check_bytes(L, 1, &len);
    unsigned char raw[2 * P256_SIZE];
    ECDSA_SIG *pair = d2i_ECDSA_SIG(NULL, &der, (long)len);
    bool ok = pair && BN_bn2binpad(ECDSA_SIG_get0_r(pair), raw, P256_SIZE) > 0 &&
              BN_bn2binpad(ECDSA_SIG_get0_s(pair), raw + P256_SIZE, P256_SIZE) > 0;
    ECDSA_SIG_free(pair);
    if (!ok)
        return fail(L, "convert the signature");
    lua_pushlstring(L, (const char *)raw, sizeof raw);
    return 1;
}

static int openssl_p256_to_der(lua_State *L) {
    size_t len;
    const unsigned char *raw = check_bytes(L, 1, &len);
    if (len != (size_t)2 * P256_SIZE)
        return 0;
    unsigned char der[MAX_SIGNATURE], *end = der;
    ECDSA_SIG *pair = ECDSA_SIG_new();
    BIGNUM *r = BN_bin2bn(raw, P256_SIZE, NULL);
    BIGNUM *s = BN_bin2bn(raw + P256_SIZE, P256_SIZE, NULL);
    int size = 0;
    if (pair && ECDSA_SIG_set0(pair, r, s)) { /* it takes the numbers */
        size = i2d_ECDSA_SIG(pair, &end);
    } else {
        BN_clear_free(r);
        BN_clear_free(s);
    }
    ECDSA_SIG_free(pair);
    if (size <= 0)
        return fail(L, "convert the signature");
    lua_pushlstring(L, (const char *)der, (size_t)size);
    return 1;
}

static const luaL_Reg hasher_methods[] = {
    {"finish", hasher_finish},
    {"update", hasher_update},
    {NULL, NULL},
};

static const luaL_Reg openssl_functions[] = {
    {"describe", openssl_describe},
    {"ed25519_public", openssl_ed25519_public},
    {"from_params", openssl_from_params},
    {"from_pem", openssl_from_pem},
    {"hasher", openssl_hasher},
    {"is_pair", openssl_is_pair},
    {"p256_from_der", openssl_p256_from_der},
    {"p256_to_der", openssl_p256_to_der},
    {"rsa_exponent", openssl_rsa_exponent},
    {"sign", openssl_sign},
    {"verify", openssl_verify},
    {NULL, NULL},
};

int luaopen_lunode_openssl(lua_State *L) {
    ln_new_type(L, HASHER_TYPE, hasher_methods, hasher_close);
    ln_new_type(L, KEY_TYPE, (luaL_Reg[]){{NULL, NULL}}, key_close);
    luaL_newlib(L, openssl_functions);
    return 1;
}
