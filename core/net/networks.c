#include "networks.h"

#include <arpa/inet.h>
#include <stdlib.h>
#include <string.h>

enum { ALL_BITS = 128, IPV4_AT = 12 };

static const struct ln_network mapped = {.bits = ALL_BITS, .prefix = {[10] = 0xff, [11] = 0xff}};

bool ln_network_parse(const char *text, struct ln_network *out) {
    char host[INET6_ADDRSTRLEN] = "";
    size_t len = strcspn(text, "/");
    *out = mapped;
    out->is_unix = strcmp(text, "unix:") == 0;
    if (out->is_unix || len >= sizeof host)
        return out->is_unix;
    memcpy(host, text, len);
    bool is_ipv4 = inet_pton(AF_INET, host, out->prefix + IPV4_AT) == 1;
    if (!is_ipv4 && inet_pton(AF_INET6, host, out->prefix) != 1)
        return false;
    if (text[len] == '\0')
        return true;
    const char *digits = text + len + 1;
    size_t count = strspn(digits, "0123456789");
    out->bits = (unsigned)strtoul(digits, NULL, 10) + (is_ipv4 ? 8 * IPV4_AT : 0);
    return count > 0 && count <= 3 && digits[count] == '\0' && out->bits <= ALL_BITS;
}

static bool covers(const struct ln_network *outer, const struct ln_network *inner) {
    if (outer->is_unix || inner->is_unix)
        return outer->is_unix == inner->is_unix;
    unsigned bytes = outer->bits / 8, rest = outer->bits % 8;
    if (outer->bits > inner->bits || memcmp(outer->prefix, inner->prefix, bytes) != 0)
        return false;
    return rest == 0 || (outer->prefix[bytes] ^ inner->prefix[bytes]) >> (8 - rest) == 0;
}

bool ln_networks_cover(const struct ln_networks *networks, const struct ln_network *inner) {
    for (size_t i = 0; i < networks->count; i++)
        if (covers(&networks->list[i], inner))
            return true;
    return false;
}

bool ln_networks_contain(const struct ln_networks *networks, const struct ln_addr *addr) {
    const char *bytes = (const char *)&addr->ss;
    struct ln_network one = mapped;
    if (addr->ss.ss_family == AF_INET)
        memcpy(one.prefix + IPV4_AT, bytes + offsetof(struct sockaddr_in, sin_addr), 4);
    else if (addr->ss.ss_family == AF_INET6)
        memcpy(one.prefix, bytes + offsetof(struct sockaddr_in6, sin6_addr), sizeof one.prefix);
    else
        one.is_unix = true;
    return ln_networks_cover(networks, &one);
}
