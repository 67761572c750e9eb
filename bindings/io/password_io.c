/* lunode.password_io: password hashing, off the loop. Types in lunode.meta.lua. */
#include "blocking.h"

#include <errno.h>
#include <sodium.h>
#include <stdlib.h>
#include <string.h>

struct job {
    struct ln_blocking base;
    bool verifies;
    int result; /* 1, 0 for a wrong password, or -1 without memory */
    char hash[crypto_pwhash_STRBYTES];
    size_t len;
    char password[];
};

static int run_password(bool verifies, char *hash, const char *password, size_t len) {
    errno = 0;
    if (verifies)
        return crypto_pwhash_str_verify(hash, password, len) == 0 ? 1 : errno == ENOMEM ? -1 : 0;
    int rc = crypto_pwhash_str_alg(hash, password, len, 2, 64 << 20, crypto_pwhash_ALG_ARGON2ID13);
    return rc == 0 ? 1 : -1;
}

static void run_job(struct ln_work *work) {
    struct job *job = (struct job *)work;
    job->result = run_password(job->verifies, job->hash, job->password, job->len);
}

static void free_job(struct ln_work *work) {
    struct job *job = (struct job *)work;
    explicit_bzero(job->password, job->len);
    free(job);
}

static int push_result(lua_State *L, struct ln_blocking *base) {
    struct job *job = (struct job *)base;
    if (job->result < 0)
        lua_pushnil(L);
    else if (job->verifies)
        lua_pushboolean(L, job->result);
    else
        lua_pushstring(L, job->hash);
    return 1;
}

static int password_run(lua_State *L) {
    size_t len = 0, hash_len = 0;
    const char *password = luaL_checklstring(L, 1, &len);
    const char *hash = luaL_optlstring(L, 2, NULL, &hash_len);
    luaL_argcheck(L, hash_len < crypto_pwhash_STRBYTES, 2, "the hash is too long");
    luaL_checktype(L, 3, LUA_TFUNCTION);
    lua_settop(L, 3);
    int callback = ln_blocking_prepare(L);
    struct job *job = malloc(sizeof *job + len);
    if (job) {
        *job = (struct job){
            .base = {.work = {.run = run_job, .drop = free_job}, .push = push_result},
            .verifies = hash != NULL,
            .len = len,
        };
        memcpy(job->hash, hash ? hash : "", hash_len);
        memcpy(job->password, password, len);
    }
    return ln_blocking_submit(L, callback, (struct ln_blocking *)job);
}

static const luaL_Reg functions[] = {{"run", password_run}, {NULL, NULL}};

int luaopen_lunode_password_io(lua_State *L) {
    if (sodium_init() < 0)
        return luaL_error(L, "libsodium cannot be used on this machine");
    ln_blocking_module(L, functions);
    return 1;
}
