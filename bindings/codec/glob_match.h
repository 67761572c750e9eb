/* Redis's glob patterns: `?`, `*`, `[a-c]`, `[^x]` and `\x`. */
#ifndef LUNODE_BINDINGS_GLOB_MATCH_H
#define LUNODE_BINDINGS_GLOB_MATCH_H

#include <stdbool.h>
#include <stddef.h>

/* Backtracks only to the last star, so it takes at most pattern_len × len steps. */
bool ln_glob_match(const char *pattern, size_t pattern_len, const char *text, size_t len,
                   bool nocase);

#endif
