/* The parser of the PROXY protocol's header. A reader that takes only as many bytes as the parser
 * asks for, in pieces of any size, gets the same result as from the whole input, and takes no byte
 * after the header. */
#include "proxy_header.h"
#include "fuzz.h"

static int parse(const char *data, size_t len, struct ln_addr *client) {
    char *copy = fuzz_copy(data, len);
    int rc = ln_proxy_header_parse(copy + 1, len, client);
    fuzz_drop(copy);
    return rc;
}

int LLVMFuzzerTestOneInput(const uint8_t *input, size_t size) {
    if (size < 1)
        return 0;
    const char *data = (const char *)input + 1;
    size_t len = size - 1, piece = input[0] + 1U, used = 0;
    struct ln_addr whole, client;
    int expected = parse(data, len, &whole), rc = 0;
    while ((rc = parse(data, used, &client)) > 0 && used < len) {
        FUZZ_CHECK(used + (size_t)rc <= LN_PROXY_HEADER_MAX);
        size_t step = (size_t)rc < piece ? (size_t)rc : piece;
        used += step < len - used ? step : len - used;
    }
    FUZZ_CHECK(rc == expected);
    if (rc != 0)
        return 0;
    FUZZ_CHECK(client.len == whole.len && memcmp(&client.ss, &whole.ss, client.len) == 0);
    char host[LN_ADDR_TEXT];
    uint16_t port = 0;
    FUZZ_CHECK(client.len == 0 || ln_addr_format(&client, host, sizeof host, &port) == LN_OK);
    FUZZ_CHECK(ln_proxy_header_parse(data, used - 1, &client) > 0);
    return 0;
}
