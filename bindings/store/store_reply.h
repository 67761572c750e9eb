/* Between the store's bindings: rows of a range as the reply to a command, without a value of Lua's
 * for each. */
#ifndef LUNODE_STORE_REPLY_H
#define LUNODE_STORE_REPLY_H

#include "resp_double.h"
#include "resp_value.h"
#include "store.h"

#include <lua.h>
#include <stdbool.h>
#include <stddef.h>
#include <stdint.h>
#include <string.h>

enum ln_reply_what { LN_REPLY_KEYS, LN_REPLY_VALUES, LN_REPLY_BOTH, LN_REPLY_SCORES, LN_REPLY_IDS };

struct ln_reply {
    struct ln_walk range; /* without its function */
    uint64_t offset, limit;
    uint64_t known; /* how many rows the range has; UINT64_MAX: nobody knows */
    bool exact;     /* others make no reply */
    enum ln_reply_what what;
    size_t skip; /* bytes left out at the start of each key */
    enum ln_resp_kind kind;
    int protocol; /* of scores */

    struct ln_buffer *elements; /* private, and so is the rest */
    uint64_t rows, left_out, pieces;
    int status;
};

/* Pushes it: 1; 0: not as many as known, and they had to be. Raises where the store fails. */
int ln_store_reply(lua_State *L, struct ln_store *store, struct ln_reply *reply);

/* Writes a bulk string into space that the caller has reserved, and returns its end. */
static inline char *ln_reply_write_bulk(char *at, const char *data, size_t len) {
    static const char line_end[] = {'\r', '\n'};
    *at++ = '$';
    if (len < 10)
        *at++ = (char)('0' + len);
    else
        at += ln_resp_format_integer((int64_t)len, at);
    memcpy(at, line_end, sizeof line_end);
    at += sizeof line_end;
    if (len > 0)
        memcpy(at, data, len);
    memcpy(at + len, line_end, sizeof line_end);
    return at + len + sizeof line_end;
}

/* Appends a member and its score; in RESP3 they are a pair. */
static inline int ln_reply_put_scored(struct ln_buffer *out, const char *member, size_t len,
                                      double score, int protocol) {
    int rc = protocol == 3 ? ln_resp_put_array(out, 2) : LN_OK;
    if (rc == LN_OK)
        rc = ln_resp_put_bulk(out, member, len);
    return rc == LN_OK ? ln_reply_put_double(out, score, protocol) : rc;
}

#endif
