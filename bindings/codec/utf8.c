#include "utf8.h"

#include <stdint.h>
#include <string.h>

size_t ln_utf8_prefix(const char *text, size_t len) {
    static const uint32_t smallest[] = {0, 0x80, 0x800, 0x10000};
    const unsigned char *bytes = (const unsigned char *)text;
    for (size_t i = 0; i < len; i++) {
        for (uint64_t word = 0; len - i > sizeof word; i += sizeof word) { /* most text is ASCII */
            memcpy(&word, bytes + i, sizeof word);
            if (word & 0x8080808080808080U)
                break;
        }
        if (bytes[i] < 0x80)
            continue;
        size_t more = bytes[i] >= 0xf0 ? 3 : bytes[i] >= 0xe0 ? 2 : 1;
        if (bytes[i] < 0xc0 || bytes[i] > 0xf4 || more >= len - i)
            return i;
        uint32_t code = bytes[i] & (0x3fU >> more);
        for (size_t k = 1; k <= more; k++) {
            if ((bytes[i + k] & 0xc0) != 0x80)
                return i;
            code = code << 6 | (bytes[i + k] & 0x3fU);
        }
        if (code < smallest[more] || code > 0x10ffff || (code >= 0xd800 && code <= 0xdfff))
            return i;
        i += more;
    }
    return len;
}
