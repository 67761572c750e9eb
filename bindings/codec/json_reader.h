/* Parses JSON into Lua values, with yyjson. */
#ifndef LUNODE_JSON_READER_H
#define LUNODE_JSON_READER_H

#include <lua.h>
#include <stdbool.h>
#include <stddef.h>

enum { LN_JSON_MAX_DEPTH = 100, LN_JSON_FREE_KEYS = 1000 };

struct ln_json_limits {
    int depth;     /* at most LN_JSON_MAX_DEPTH */
    size_t tables; /* arrays and objects */
    /* Keys of all objects, beyond the first LN_JSON_FREE_KEYS of each. The keys of a large object
     * are distinct strings, which cost several times as much as the repeated keys of records. */
    size_t keys;
};

/* Starts as all zeros. The caller owns it, so that a Lua error during parsing leaks nothing. */
struct ln_json_reader {
    struct yyjson_doc *document;
    const char *error; /* why the text was rejected; it may be a string on the stack */
    size_t consumed;   /* bytes that were read until then */
    bool too_large;    /* the reason is the limit of tables or of keys */
};

/* Pushes the document's value, or returns false and sets error and consumed. Either way, other
 * values may remain on the stack. types is the absolute index or pseudo-index of lunode.msgpack's
 * types. Raises if there is no memory.
 * REQUIRES: reader is new or freed; text has no unpaired escaped surrogates. */
bool ln_json_read(lua_State *L, struct ln_json_reader *reader, int types, const char *text,
                  size_t len, struct ln_json_limits limits);

/* Releases the memory and makes the reader new again. */
void ln_json_reader_free(struct ln_json_reader *reader);

#endif
