/* Parses JSON with simdjson and reports each value to callbacks. simdjson has only a C++ interface;
 * this wrapper is the project's only C++ code, and it does not use Lua. */
#ifndef LUNODE_JSON_READER_H
#define LUNODE_JSON_READER_H

#include <stdbool.h>
#include <stddef.h>
#include <stdint.h>

#ifdef __cplusplus
extern "C" {
#endif

/* simdjson's limit of 4 GiB, less the bytes that the reader adds. */
#define LN_JSON_MAX_BYTES ((size_t)UINT32_MAX - 128)

/* Keeps its memory, up to seven times the longest document, for the next one. */
struct ln_json_reader;

/* A callback may leave through longjmp; the reader can then be used again or freed. Strings are
 * valid only during the call. */
struct ln_json_callbacks {
    void (*on_null)(void *arg);
    void (*on_boolean)(void *arg, bool value);
    void (*on_integer)(void *arg, int64_t value);
    void (*on_float)(void *arg, double value); /* also for integers that exceed 64 bits */
    void (*on_string)(void *arg, const char *text, size_t len);
    void (*on_key)(void *arg, const char *text, size_t len);
    void (*on_open)(void *arg, bool is_object);
    void (*on_close)(void *arg);
};

enum ln_json_status {
    LN_JSON_OK,
    LN_JSON_NO_MEMORY,
    LN_JSON_NOT_UTF8, /* reported without an offset */
    LN_JSON_TRUNCATED,
    LN_JSON_TRAILING,
    LN_JSON_TOO_DEEP,
    LN_JSON_NUMBER_RANGE,
    LN_JSON_BAD_NUMBER,
    LN_JSON_BAD_LITERAL,
    LN_JSON_BAD_ESCAPE, /* includes an escaped surrogate without its partner */
    LN_JSON_CONTROL_CHARACTER,
    LN_JSON_BAD_VALUE,
    LN_JSON_BAD_STRUCTURE,
};

/* Returns NULL if there is no memory. */
struct ln_json_reader *ln_json_reader_new(void);

/* Accepts NULL. */
void ln_json_reader_free(struct ln_json_reader *reader);

/* Parses one document, which may nest max_depth arrays and objects. After a failure, *offset is the
 * position of the offending token, or len if the document is truncated; callbacks may have run.
 * REQUIRES: len <= LN_JSON_MAX_BYTES, and no callback uses this reader. */
enum ln_json_status ln_json_read(struct ln_json_reader *reader, const char *text, size_t len,
                                 int max_depth, const struct ln_json_callbacks *callbacks,
                                 void *arg, size_t *offset);

#ifdef __cplusplus
}
#endif

#endif
