/* Writes the log to standard error, without letting a stuck reader stop the process.
 *
 * A message is written at once if that does not block. Otherwise it is queued for a thread. If the
 * queue is full and the reader makes no progress, the oldest messages are dropped and counted, so
 * the last ones, which explain an exit, are kept. Any thread may call these functions; a signal
 * handler may call only ln_error_stream_report_signal. */
#ifndef LUNODE_BINDINGS_ERROR_STREAM_H
#define LUNODE_BINDINGS_ERROR_STREAM_H

#include <stdbool.h>
#include <stddef.h>
#include <stdint.h>

/* Copies the bytes. */
void ln_error_stream_write(const char *bytes, size_t len);

void ln_error_stream_print(const char *format, ...) __attribute__((format(printf, 1, 2)));

/* Writes "lunode: ", the text and a newline as one message. The text may contain zero bytes. */
void ln_error_stream_report(const char *text, size_t len);

/* Writes a warning for code that cannot call the logger. Characters that JSON escapes become '?'.
 */
void ln_error_stream_warn(const char *format, ...) __attribute__((format(printf, 1, 2)));

/* Writes that a signal ends the process, unless that would block. */
void ln_error_stream_report_signal(int signum);

/* Selects the format of those two. */
void ln_error_stream_set_json(bool is_json);

/* A reader counts as stuck after 100 ms instead of two seconds, which would cost an election. */
void ln_error_stream_set_urgent(void);

/* Waits until the queue is written, or the reader has been stuck for two seconds. `exit` calls it.
 */
void ln_error_stream_flush(void);

uint64_t ln_error_stream_dropped(void);

#endif
