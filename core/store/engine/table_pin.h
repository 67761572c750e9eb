/* LevelDB verifies a table's filter block and index block once, when it opens the table, and from
 * then on reads them through its mapping of the file. A bit that flips later would hide rows
 * without an error. So the pages with these blocks are replaced by a private copy before LevelDB
 * verifies them. Data blocks need no copy, because each read verifies them.
 *
 * LevelDB's C API has no hook for this: a program gets it by passing its calls of mmap and munmap
 * through these functions (bindings/store/table_map.c). They are thread-safe. */
#ifndef LUNODE_TABLE_PIN_H
#define LUNODE_TABLE_PIN_H

#include "status.h"

#include <stddef.h>

/* The whole file fd has been mapped at base. Ignores a file that is not a table. LN_OK; -errno:
 * the mapping must not be used. */
int ln_table_pin(char *base, size_t size, int fd);

/* REQUIRES: base is still mapped. */
void ln_table_unpin(const void *base);

/* Reads these blocks of one of the directory's open tables again; the tables take turns. LN_OK;
 * LN_ECORRUPT: the file has changed or is gone, so the table could not be opened again. */
int ln_table_pin_check(const char *dir, struct ln_detail *detail);

#endif
