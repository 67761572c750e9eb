#include "x509.h"

#include "certificate.h"
#include "common.h"

#include <errno.h>

enum { DER = 1, RESULT };

static const char *const names[] = {
    [LN_CERT_SUBJECT] = "subject",
    [LN_CERT_ISSUER] = "issuer",
    [LN_CERT_COMMON_NAME] = "common_name",
    [LN_CERT_DNS_NAME] = "dns_names",
    [LN_CERT_IP_ADDRESS] = "ip_addresses",
    [LN_CERT_URI] = "uris",
    [LN_CERT_EMAIL] = "emails",
};

struct reading {
    lua_State *L;
    bool has_failed;
    enum ln_certificate_field field;
    const char *text;
    size_t len;
};

static int add_field(lua_State *L) {
    const struct reading *r = lua_touserdata(L, 1);
    bool is_list = lua_getfield(L, RESULT, names[r->field]) == LUA_TTABLE;
    lua_pushlstring(L, r->text, r->len);
    if (is_list)
        lua_rawseti(L, -2, (lua_Integer)lua_rawlen(L, -2) + 1);
    else
        lua_setfield(L, RESULT, names[r->field]);
    return 0;
}

/* Protected, because an error would leak OpenSSL's objects. */
static void on_field(enum ln_certificate_field field, const char *text, size_t len, void *arg) {
    struct reading *r = arg;
    r->field = field;
    r->text = text;
    r->len = len;
    lua_pushcfunction(r->L, add_field);
    lua_pushlightuserdata(r->L, r);
    lua_pushvalue(r->L, RESULT);
    r->has_failed |= lua_pcall(r->L, 2, 0, 0) != LUA_OK;
    lua_settop(r->L, RESULT);
}

int ln_push_certificate(lua_State *L, bool is_simulated) {
    size_t len = 0;
    const char *der = luaL_checklstring(L, DER, &len);
    struct ln_tls_certificate validity = {.not_after = INT64_MAX};
    struct reading r = {.L = L};
    int rc = LN_OK;
    lua_settop(L, DER);
    lua_newtable(L);
    for (int field = LN_CERT_DNS_NAME; field <= LN_CERT_EMAIL; field++) {
        lua_newtable(L);
        lua_setfield(L, RESULT, names[field]);
    }
    if (is_simulated) {
        ln_set_string(L, "common_name", der);
        ln_set_string(L, "issuer", "CN=simulated");
        lua_pushfstring(L, "CN=%s", der);
        lua_setfield(L, RESULT, "subject");
    } else {
        rc = ln_certificate_read((const uint8_t *)der, len, on_field, &r, &validity);
    }
    if (rc != LN_OK || r.has_failed)
        return ln_push_failure(L, rc == LN_OK ? -ENOMEM : rc, NULL);
    ln_set_integer(L, "not_before", validity.not_before);
    ln_set_integer(L, "not_after", validity.not_after);
    return 1;
}

static int x509_read(lua_State *L) {
    return ln_push_certificate(L, false);
}

static const luaL_Reg functions[] = {{"read", x509_read}, {NULL, NULL}};

int luaopen_lunode_x509(lua_State *L) {
    luaL_newlib(L, functions);
    return 1;
}
