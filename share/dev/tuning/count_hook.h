/* Included before Lua's lvm.c. With a count hook, which every service handler has, the interpreter
 * calls luaG_traceexec for each instruction. This does inline what that function does while the
 * hook is not due, so instructions are counted exactly as with an ordinary Lua. */
#define LUA_CORE
#include "lprefix.h"

#include "ldebug.h"

static inline int count_instruction(lua_State *L, const Instruction *pc) {
    if (L->hookmask != LUA_MASKCOUNT || L->hookcount <= 1)
        return luaG_traceexec(L, pc);
    L->hookcount--;
    L->ci->u.l.savedpc = pc + 1;
    return 1;
}

#define luaG_traceexec count_instruction
