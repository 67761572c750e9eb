/* Included before Lua's lgc.c, so that young.c decides what a step of the collector does. */
#define luaC_step ln_own_step
