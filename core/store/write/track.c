/* Trackers see only whole log entries. */
#include "tracker.h"
#include "writer.h"

#include <errno.h>

/* All that was written is noted. */
static int settle(struct ln_writer *w, struct ln_detail *detail) {
    if (ln_writer_is_in_entry(w))
        return ln_detail_set(detail, -EINVAL,
                             "changes are tracked from entry to entry: advance first");
    ln_writer_begin(w);
    return LN_OK;
}

int ln_writer_track(struct ln_writer *w, const void *from, size_t from_len, const void *to,
                    size_t to_len, size_t limit, struct ln_detail *detail,
                    struct ln_tracker **out) {
    int rc = settle(w, detail);
    if (rc != LN_OK)
        return rc;
    return ln_tracker_open(&w->trackers, from, from_len, to, to_len, limit, detail, out);
}

int ln_tracker_next(struct ln_tracker *t, struct ln_detail *detail, struct ln_change *change) {
    struct ln_tracker **list = ln_tracker_list(t);
    if (!list)
        return ln_detail_set(detail, -EBADF, "the store is closed");
    int rc = settle(LN_OWNER(struct ln_writer, trackers, list), detail);
    if (rc != LN_OK)
        return rc;
    return ln_tracker_take(t, detail, change);
}
