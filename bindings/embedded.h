/* Reads lunode's Lua modules, their bytecode, the status page and the reference from a section of
 * the binary. A node loads some modules only at their first use. By then, an installation may have
 * replaced or deleted the files, but it cannot change a running binary.
 *
 * The embedded files keep their installed paths. Lua's `fopen` is redirected here, so `require`,
 * `package.searchpath` and `io.open` all see them. share/dev/embed.lua writes the section:
 *
 *   section := COUNT (NAME OFFSET SIZE){COUNT} CONTENTS
 *
 * NAME is relative to the directory of the modules, and is padded to 88 bytes with NULs. The
 * entries are sorted by it. The numbers have four bytes in the machine's order, and OFFSET counts
 * from the start of CONTENTS. */
#ifndef LUNODE_BINDINGS_EMBEDDED_H
#define LUNODE_BINDINGS_EMBEDDED_H

/* Serves the embedded files below `root`, which ends with a slash and is copied. A binary without
 * the section, as the build itself runs, reads the disk. Returns 0 or a negative errno.
 * REQUIRES: no other thread has started. */
int ln_embedded_open(const char *root);

#endif
