#include "kv_row.h"

#include "status.h"

#include <xxhash.h>

static void write_u32(char *out, uint32_t n) {
    n = htobe32(n);
    memcpy(out, &n, sizeof n);
}

size_t ln_row_write_head(int bits, const int64_t *expiry, char *out) {
    out[0] = (char)(expiry ? bits | LN_ROW_HAS_EXPIRY : bits & ~LN_ROW_HAS_EXPIRY);
    if (!expiry)
        return 1;
    uint64_t bytes = htobe64((uint64_t)*expiry);
    memcpy(out + 1, &bytes, sizeof bytes);
    return LN_ROW_MAX_HEAD;
}

uint32_t ln_member_hash(const char *name, size_t len) {
    return XXH32(len > 0 ? name : "", len, 0);
}

uint32_t ln_member_write(const char *name, size_t len, char *out) {
    uint32_t hash = ln_member_hash(name, len);
    write_u32(out, hash);
    if (len > 0)
        memcpy(out + LN_HASH_BYTES, name, len);
    return hash;
}

int ln_member_set(struct ln_buffer *b, const char *name, size_t len) {
    char *space;
    ln_buffer_truncate(b, 0);
    int rc = ln_buffer_reserve(b, LN_HASH_BYTES + len, &space);
    if (rc == LN_OK) {
        (void)ln_member_write(name, len, space);
        ln_buffer_commit(b, LN_HASH_BYTES + len);
    }
    return rc;
}

bool ln_next_piece(struct ln_pieces *p, const char **piece, size_t *len) {
    uint32_t head = 0;
    if (!p->good || p->left == 0)
        return false;
    if (p->left >= LN_PIECE_HEAD)
        memcpy(&head, p->at, sizeof head);
    *len = be32toh(head);
    p->good = p->left >= LN_PIECE_HEAD + *len;
    if (!p->good)
        return false;
    *piece = p->at + LN_PIECE_HEAD;
    p->at += LN_PIECE_HEAD + *len;
    p->left -= LN_PIECE_HEAD + *len;
    return true;
}

void ln_piece_head(char head[LN_PIECE_HEAD], size_t len) {
    write_u32(head, (uint32_t)len);
}
