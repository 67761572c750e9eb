/* Included before the files of Lua that convert integers to strings. snprintf takes several times
 * as long as the conversion itself, so "%d" and "%0Nd" do without it. */
#define LUA_CORE
#include "lprefix.h"

#include "lua.h"

#include <stdio.h>
#include <string.h>

/* As snprintf. REQUIRES: size is at least 32, as all of Lua's buffers for numbers are. */
static inline int format_integer(char *to, size_t size, const char *format, lua_Integer n) {
    const char *conversion = format + 1;
    int width = 1;
    if (conversion[0] == '0' && conversion[1] >= '1' && conversion[1] <= '9') {
        width = conversion[1] - '0' - (n < 0);
        conversion += 2;
    }
    if (format[0] != '%' || conversion[0] != 'l' || conversion[1] != 'l' || conversion[2] != 'd' ||
        conversion[3] != '\0')
        return snprintf(to, size, format, n);
    char digits[24], *end = digits + sizeof digits, *first = end;
    lua_Unsigned rest = n < 0 ? 0 - (lua_Unsigned)n : (lua_Unsigned)n;
    for (; rest > 0 || end - first < width; rest /= 10)
        *--first = (char)('0' + rest % 10);
    if (n < 0)
        *--first = '-';
    memcpy(to, first, (size_t)(end - first));
    to[end - first] = '\0';
    return (int)(end - first);
}

#undef l_sprintf
#define l_sprintf(to, size, format, value)                                                         \
    _Generic((value), lua_Integer : format_integer, default : snprintf)(to, size, format, value)
