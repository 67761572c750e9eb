/* Included before Lua's lapi.c, so that young.c sees a program's requests to the collector. Also
 * included before bindings/lunode.c, whose settings are the defaults and not such requests. */
#define lua_gc ln_own_gc
