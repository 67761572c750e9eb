/* lunode.longdouble: the x87 format, in which Redis's INCRBYFLOAT computes on x86-64, with the same
 * results on every processor. Types in lunode.meta.lua.
 *
 * IEEE binary128 has the same exponents and 49 more bits, so a value is a binary128 whose last 49
 * bits are zeros. Rounding twice is wrong only if the first result is halfway between two values;
 * then the direction of the first rounding decides. */
#include "common.h"

#include <errno.h>
#include <fenv.h>
#include <float.h>
#include <locale.h>
#include <string.h>

#if LDBL_MANT_DIG == 113
typedef long double quad;
#else
__extension__ typedef __float128 quad;
#endif
__extension__ typedef unsigned __int128 quad_bits;

/* glibc declares these only for GCC. */
quad parse_quad(const char *text, char **end) __asm__("strtof128");
int format_quad(char *out, size_t size, const char *format, quad value) __asm__("strfromf128");

enum { MAX_TEXT = 5 << 10 /* Redis's MAX_LONG_DOUBLE_CHARS */, EXTRA_BITS = 49 };
static const quad_bits HALF = (quad_bits)1 << (EXTRA_BITS - 1);

union number {
    quad value;
    quad_bits bits;
};

static bool is_finite(union number n) {
    return (n.bits >> 112 & 0x7FFF) != 0x7FFF;
}

static bool is_halfway(union number n) {
    return n.bits % (2 * HALF) == HALF;
}

/* To nearest, ties to even. A carry increments the exponent. */
static union number rounded(union number n) {
    n.bits = (n.bits + HALF - 1 + (n.bits >> EXTRA_BITS & 1)) >> EXTRA_BITS << EXTRA_BITS;
    return n;
}

static union number check_number(lua_State *L, int index) {
    size_t len;
    union number n;
    const char *bytes = luaL_checklstring(L, index, &len);
    luaL_argcheck(L, len == sizeof n, index, "a result of parse or add expected");
    memcpy(&n, bytes, sizeof n);
    return n;
}

static int push_number(lua_State *L, union number n, bool is_valid) {
    if (is_valid)
        lua_pushlstring(L, (const char *)&n, sizeof n);
    else
        lua_pushnil(L);
    return 1;
}

/* A script may have set another decimal point. glibc's "C" locale is static. */
static locale_t use_c_locale(void) {
    return uselocale(newlocale(LC_ALL_MASK, "C", (locale_t)0));
}

static int longdouble_parse(lua_State *L) {
    size_t len;
    char *end;
    const char *text = luaL_checklstring(L, 1, &len);
    char first = text[*text == '+' || *text == '-'];
    if (len >= MAX_TEXT || first == '\0' || !strchr("0123456789.iI", first))
        return push_number(L, (union number){0}, false);
    locale_t locale = use_c_locale();
    errno = 0;
    union number n = {parse_quad(text, &end)};
    bool has_underflowed = errno == ERANGE, is_infinity = first == 'i' || first == 'I';
    for (int i = 0; i < 2 && is_halfway(n); i++) {
        (void)fesetround(i == 0 ? FE_DOWNWARD : FE_UPWARD);
        n.value = parse_quad(text, NULL);
        (void)fesetround(FE_TONEAREST);
    }
    (void)uselocale(locale);
    has_underflowed = rounded(n).value == 0 && (has_underflowed || n.value != 0);
    n = rounded(n);
    return push_number(L, n, end == text + len && !has_underflowed && is_finite(n) != is_infinity);
}

static int longdouble_add(lua_State *L) {
    quad a = check_number(L, 1).value, b = check_number(L, 2).value;
    union number sum = {a + b};
    if (is_halfway(sum)) { /* Knuth's TwoSum yields what the addition has lost */
        quad b_part = sum.value - a, lost = (a - (sum.value - b_part)) + (b - b_part);
        if (lost != 0)
            sum.bits = (lost > 0) == (sum.value > 0) ? sum.bits + 1 : sum.bits - 1;
    }
    return push_number(L, rounded(sum), is_finite(sum) && is_finite(rounded(sum)));
}

static int longdouble_format(lua_State *L) {
    char text[MAX_TEXT];
    union number n = check_number(L, 1);
    luaL_argcheck(L, is_finite(n), 1, "a finite number expected");
    locale_t locale = use_c_locale();
    size_t len = (size_t)format_quad(text, sizeof text, "%.17f", n.value);
    (void)uselocale(locale);
    while (text[len - 1] == '0')
        len--;
    len -= text[len - 1] == '.';
    size_t start = len == 2 && memcmp(text, "-0", 2) == 0;
    lua_pushlstring(L, text + start, len - start);
    return 1;
}

static int longdouble_to_number(lua_State *L) {
    lua_pushnumber(L, (lua_Number)check_number(L, 1).value);
    return 1;
}

static const luaL_Reg longdouble_functions[] = {
    {"parse", longdouble_parse},
    {"add", longdouble_add},
    {"format", longdouble_format},
    {"to_number", longdouble_to_number},
    {NULL, NULL},
};

int luaopen_lunode_longdouble(lua_State *L) {
    luaL_newlib(L, longdouble_functions);
    return 1;
}
