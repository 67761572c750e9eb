/* Lists of networks, such as the addresses of trusted proxies. An IPv4 address and its mapped form
 * (::ffff:10.0.0.1) are the same. Internal. */
#ifndef LUNODE_NETWORKS_H
#define LUNODE_NETWORKS_H

#include "addr.h"

struct ln_network {
    bool is_unix; /* all peers of a Unix socket */
    unsigned bits;
    uint8_t prefix[16];
};

struct ln_networks {
    size_t count;
    struct ln_network list[];
};

/* Reads "10.0.0.1", "10.0.0.0/8", "fd00::/8" or "unix:". Returns false for anything else. */
bool ln_network_parse(const char *text, struct ln_network *out);

/* Whether all of `inner` is in one of the networks. */
bool ln_networks_cover(const struct ln_networks *networks, const struct ln_network *inner);

bool ln_networks_contain(const struct ln_networks *networks, const struct ln_addr *addr);

#endif
