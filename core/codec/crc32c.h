/* CRC-32C (Castagnoli), as iSCSI, Kafka and the files of LevelDB and RocksDB use it. */
#ifndef LUNODE_CRC32C_H
#define LUNODE_CRC32C_H

#include <stddef.h>
#include <stdint.h>

/* Continues crc, the checksum of the bytes before data; that of no bytes is 0. Thread-safe. */
uint32_t ln_crc32c(uint32_t crc, const char *data, size_t len);

#endif
