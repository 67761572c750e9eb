/* Sends a part of a file without copying it through the process. Not installed. */
#ifndef LUNODE_TCP_STREAM_FILE_H
#define LUNODE_TCP_STREAM_FILE_H

#include "tcp_stream.h"

#include <sys/types.h>

/* False if the stream needs the bytes themselves, as for TLS, or still has a file queued. */
bool ln_stream_takes_file(const struct ln_stream *s);

/* As ln_stream_write of the file's bytes, which are read when they leave. The loop waits for them
 * unless they are cached. The stream fails if the file has become shorter. Duplicates fd.
 * REQUIRES: ln_stream_takes_file, and len > 0. */
int ln_stream_write_file(struct ln_stream *s, int fd, off_t offset, size_t len);

#endif
