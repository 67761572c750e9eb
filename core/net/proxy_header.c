#include "proxy_header.h"

#include <arpa/inet.h>
#include <errno.h>
#include <stdlib.h>
#include <string.h>

#define V1_SIGNATURE "PROXY "
#define V2_SIGNATURE "\r\n\r\n\0\r\nQUIT\n"

enum { V1_MIN = sizeof "PROXY UNKNOWN\r\n" - 1, V1_MAX = 107, V1_FIELDS = 5, V2_HEAD = 16 };
enum { V2_LOCAL = 0x20, V2_PROXY = 0x21, V2_TCP4 = 0x11, V2_TCP6 = 0x21 };

static bool may_begin_with(const char *data, size_t len, const char *signature, size_t size) {
    return memcmp(data, signature, len < size ? len : size) == 0;
}

static struct ln_addr address_of(int family, const void *bytes, uint16_t port) {
    struct sockaddr_in in = {.sin_family = AF_INET};
    struct sockaddr_in6 in6 = {.sin6_family = AF_INET6};
    struct ln_addr addr = {.len = family == AF_INET ? sizeof in : sizeof in6};
    if (family == AF_INET) {
        memcpy(&in.sin_addr, bytes, sizeof in.sin_addr);
        memcpy(&addr.ss, &in, sizeof in);
    } else {
        memcpy(&in6.sin6_addr, bytes, sizeof in6.sin6_addr);
        memcpy(&addr.ss, &in6, sizeof in6);
    }
    ln_addr_set_port(&addr, port);
    return addr;
}

/* ---- version 1 */

/* A decimal number without leading zeros, or -1. */
static int parse_port(const char *text) {
    size_t digits = strspn(text, "0123456789");
    if (digits == 0 || digits > 5 || text[digits] != '\0' || (text[0] == '0' && digits > 1))
        return -1;
    long port = strtol(text, NULL, 10);
    return port <= UINT16_MAX ? (int)port : -1;
}

/* `line` is the terminated text between the signature and CRLF. */
static int parse_fields(char *line, struct ln_addr *client) {
    char *fields[V1_FIELDS];
    for (int i = 0; i < V1_FIELDS; i++)
        fields[i] = strsep(&line, " ");
    if (strcmp(fields[0], "UNKNOWN") == 0)
        return 0;
    bool is_ipv6 = strcmp(fields[0], "TCP6") == 0;
    if (line || !fields[V1_FIELDS - 1] || !(is_ipv6 || strcmp(fields[0], "TCP4") == 0))
        return -EPROTO;
    int family = is_ipv6 ? AF_INET6 : AF_INET, port = parse_port(fields[3]);
    struct in6_addr source, destination;
    if (port < 0 || parse_port(fields[4]) < 0 || inet_pton(family, fields[1], &source) != 1 ||
        inet_pton(family, fields[2], &destination) != 1)
        return -EPROTO;
    *client = address_of(family, &source, (uint16_t)port);
    return 0;
}

static int parse_v1(const char *data, size_t len, struct ln_addr *client) {
    enum { START = sizeof V1_SIGNATURE - 1 };
    const char *end = memchr(data, '\n', len < V1_MAX ? len : V1_MAX);
    if (!end && len >= V1_MAX)
        return -EMSGSIZE;
    if (!end && len < V1_MIN)
        return (int)(V1_MIN - len);
    if (!end)
        return data[len - 1] == '\r' ? 1 : 2;
    size_t size = (size_t)(end - data) - 1;
    if (data[size] != '\r' || memchr(data, '\0', size))
        return -EPROTO;
    char line[V1_MAX] = "";
    memcpy(line, data + START, size - START);
    return parse_fields(line, client);
}

/* ---- version 2 */

static uint16_t read_u16(const uint8_t *bytes) {
    return (uint16_t)(bytes[0] << 8 | bytes[1]);
}

static int parse_v2(const uint8_t *data, size_t len, struct ln_addr *client) {
    static const size_t block_sizes[] = {0, 12, 36, 216}; /* of the addresses, by family */
    if (len < V2_HEAD)
        return (int)(V2_HEAD - len);
    unsigned command = data[12], protocol = data[13], family = protocol >> 4;
    size_t size = read_u16(data + 14);
    if (command != V2_LOCAL && command != V2_PROXY)
        return -EPROTO;
    if (command == V2_PROXY && (family > 3 || (protocol & 15) > 2 || size < block_sizes[family]))
        return -EPROTO;
    if (V2_HEAD + size > LN_PROXY_HEADER_MAX)
        return -EMSGSIZE;
    if (len < V2_HEAD + size)
        return (int)(V2_HEAD + size - len);
    if (command == V2_PROXY && (protocol == V2_TCP4 || protocol == V2_TCP6)) {
        const uint8_t *ports = data + V2_HEAD + block_sizes[family] - 4;
        *client =
            address_of(protocol == V2_TCP4 ? AF_INET : AF_INET6, data + V2_HEAD, read_u16(ports));
    }
    return 0;
}

int ln_proxy_header_parse(const char *data, size_t len, struct ln_addr *client) {
    client->len = 0;
    if (may_begin_with(data, len, V1_SIGNATURE,
                       sizeof V1_SIGNATURE - 1)) /* the shorter one first */
        return parse_v1(data, len, client);
    if (may_begin_with(data, len, V2_SIGNATURE, sizeof V2_SIGNATURE - 1))
        return parse_v2((const uint8_t *)data, len, client);
    return -ENOMSG;
}
