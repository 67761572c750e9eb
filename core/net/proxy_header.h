/* Parses the header of HAProxy's PROXY protocol, versions 1 and 2 (proxy-protocol.txt in HAProxy's
 * documentation). Does no I/O. Internal.
 *
 *   version 1   "PROXY " ("TCP4" | "TCP6") " " source " " destination " " port " " port CRLF
 *               "PROXY UNKNOWN" anything CRLF                               107 bytes at most
 *   version 2   signature:12 version_and_command:u8 family_and_transport:u8 length:u16be
 *               addresses, ports, and extensions, which are skipped */
#ifndef LUNODE_PROXY_HEADER_H
#define LUNODE_PROXY_HEADER_H

#include "addr.h"

enum { LN_PROXY_HEADER_MAX = 4096 }; /* bytes */

/* Returns a lower bound on the number of bytes that are missing, so that a caller who reads no more
 * than that never takes a byte after the header. Returns 0 once data begins with a whole header.
 * *client then has the client's address, or the length 0 if the header has no TCP address, as for a
 * health check.
 *
 * Fails with -ENOMSG if data does not begin as a header does, -EPROTO if the header is malformed,
 * and -EMSGSIZE if it is too long. */
int ln_proxy_header_parse(const char *data, size_t len, struct ln_addr *client);

#endif
