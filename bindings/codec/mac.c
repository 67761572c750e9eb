/* lunode.mac: the functions of libsodium. Types in lunode.meta.lua. */
#include "common.h"

#include <sodium.h>

static const unsigned char *check_bytes(lua_State *L, int index, size_t *len) {
    return (const unsigned char *)luaL_checklstring(L, index, len);
}

static int mac_of(lua_State *L) {
    size_t key_len, text_len;
    const unsigned char *key = check_bytes(L, 1, &key_len), *text = check_bytes(L, 2, &text_len);
    unsigned char mac[crypto_auth_hmacsha256_BYTES];
    crypto_auth_hmacsha256_state state; /* unlike the short form, it takes keys of any length */
    crypto_auth_hmacsha256_init(&state, key, key_len);
    crypto_auth_hmacsha256_update(&state, text, text_len);
    crypto_auth_hmacsha256_final(&state, mac);
    sodium_memzero(&state, sizeof state);
    lua_pushlstring(L, (const char *)mac, sizeof mac);
    return 1;
}

static int mac_equal(lua_State *L) {
    size_t a_len, b_len;
    const unsigned char *a = check_bytes(L, 1, &a_len), *b = check_bytes(L, 2, &b_len);
    lua_pushboolean(L, a_len == b_len && sodium_memcmp(a, b, a_len) == 0);
    return 1;
}

static int mac_sha256(lua_State *L) {
    size_t len;
    const char *text = luaL_checklstring(L, 1, &len);
    unsigned char sum[crypto_hash_sha256_BYTES];
    char digits[2 * sizeof sum + 1];
    crypto_hash_sha256(sum, (const unsigned char *)text, len);
    lua_pushstring(L, sodium_bin2hex(digits, sizeof digits, sum, sizeof sum));
    return 1;
}

static const unsigned char *check_sized(lua_State *L, int index, size_t size) {
    size_t len;
    const unsigned char *bytes = check_bytes(L, index, &len);
    luaL_argcheck(L, len == size, index, "wrong length");
    return bytes;
}

static int mac_hex(lua_State *L) {
    size_t len;
    const unsigned char *bytes = check_bytes(L, 1, &len);
    luaL_Buffer buffer;
    sodium_bin2hex(luaL_buffinitsize(L, &buffer, 2 * len + 1), 2 * len + 1, bytes, len);
    luaL_pushresultsize(&buffer, 2 * len);
    return 1;
}

static int mac_from_hex(lua_State *L) {
    size_t len;
    const char *digits = luaL_checklstring(L, 1, &len);
    luaL_Buffer buffer;
    unsigned char *bytes = (unsigned char *)luaL_buffinitsize(L, &buffer, len / 2);
    if (sodium_hex2bin(bytes, len / 2, digits, len, NULL, NULL, NULL) == 0)
        luaL_pushresultsize(&buffer, len / 2);
    else
        lua_pushnil(L);
    return 1;
}

static int mac_sign(lua_State *L) {
    size_t len;
    const unsigned char *seed = check_sized(L, 1, crypto_sign_SEEDBYTES);
    const unsigned char *text = check_bytes(L, 2, &len);
    unsigned char public_key[crypto_sign_PUBLICKEYBYTES], secret[crypto_sign_SECRETKEYBYTES];
    unsigned char signature[crypto_sign_BYTES];
    /* The public key is derived each time: signing with a mismatched one reveals the secret. */
    crypto_sign_seed_keypair(public_key, secret, seed);
    crypto_sign_detached(signature, NULL, text, len, secret);
    sodium_memzero(secret, sizeof secret);
    lua_pushlstring(L, (const char *)public_key, sizeof public_key);
    lua_pushlstring(L, (const char *)signature, sizeof signature);
    return 2;
}

static int mac_verify(lua_State *L) {
    size_t len, signature_len;
    const unsigned char *public_key = check_sized(L, 1, crypto_sign_PUBLICKEYBYTES);
    const unsigned char *text = check_bytes(L, 2, &len);
    const unsigned char *signature = check_bytes(L, 3, &signature_len);
    lua_pushboolean(L, signature_len == crypto_sign_BYTES &&
                           crypto_sign_verify_detached(signature, text, len, public_key) == 0);
    return 1;
}

static int mac_verify_password(lua_State *L) {
    size_t len;
    const char *hash = luaL_checkstring(L, 1);
    const char *password = luaL_checklstring(L, 2, &len);
    lua_pushboolean(L, crypto_pwhash_str_verify(hash, password, len) == 0);
    return 1;
}

static int mac_weak_argon2(lua_State *L) {
    size_t len;
    const char *password = luaL_checklstring(L, 1, &len);
    const unsigned char *salt = check_sized(L, 2, crypto_pwhash_SALTBYTES);
    unsigned char hash[32];
    if (crypto_pwhash(hash, sizeof hash, password, len, salt, 1, 8192,
                      crypto_pwhash_ALG_ARGON2ID13) != 0)
        return luaL_error(L, "not enough memory");
    lua_pushlstring(L, (const char *)hash, sizeof hash);
    return 1;
}

static const luaL_Reg mac_functions[] = {
    {"equal", mac_equal},
    {"from_hex", mac_from_hex},
    {"hex", mac_hex},
    {"of", mac_of},
    {"sha256", mac_sha256},
    {"sign", mac_sign},
    {"verify", mac_verify},
    {"verify_password", mac_verify_password},
    {"weak_argon2", mac_weak_argon2},
    {NULL, NULL},
};

int luaopen_lunode_mac(lua_State *L) {
    if (sodium_init() < 0)
        return luaL_error(L, "libsodium cannot be used on this machine");
    luaL_newlib(L, mac_functions);
    return 1;
}
