/* Validation of UTF-8, for JSON and for the text messages of WebSockets. */
#ifndef LUNODE_BINDINGS_UTF8_H
#define LUNODE_BINDINGS_UTF8_H

#include <stddef.h>

/* The length of the longest prefix of text that is UTF-8 (RFC 3629, section 4). */
size_t ln_utf8_prefix(const char *text, size_t len);

#endif
