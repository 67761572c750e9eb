/* The mark, the savepoint and lent rows: how writes are undone, and when they become final. */
#include "overlay_impl.h"
#include "reader_changes.h"
#include "tracker.h"
#include "writer.h"

void ln_writer_keep(struct ln_writer *w) {
    w->digest_at_mark = w->digest_at_savepoint = w->digest;
    if (w->trackers)
        ln_trackers_note(w->trackers, ln_writer_rows(w));
}

static void set_mark(struct ln_writer *w) {
    ln_writer_keep(w);
    ln_overlay_begin(ln_writer_rows(w));
}

void ln_writer_begin(struct ln_writer *w) {
    ln_writer_take_back(w);
    set_mark(w);
    w->was_dirty = w->dirty;
}

static void undo_writes(struct ln_writer *w) {
    ln_reader_before_rollback(w->reader);
    ln_overlay_rollback(ln_writer_rows(w));
}

void ln_writer_rollback(struct ln_writer *w) {
    ln_writer_take_back(w);
    undo_writes(w);
    w->dirty = w->was_dirty;
    w->digest = w->digest_at_savepoint = w->digest_at_mark;
}

void ln_writer_save(struct ln_writer *w) {
    ln_writer_take_back(w);
    ln_overlay_save(ln_writer_rows(w));
    w->digest_at_savepoint = w->digest;
}

bool ln_writer_restore(struct ln_writer *w) {
    ln_writer_take_back(w);
    if (!ln_overlay_restore(ln_writer_rows(w),
                            &(struct ln_overlay_changes){NULL, ln_reader_undo_key, w->reader}))
        return false;
    w->digest = w->digest_at_savepoint;
    return true;
}

/* ---- lent rows, which stay after the mark until the next write */

void ln_writer_lend(struct ln_writer *w, const void *prefix, size_t len) {
    w->lending = false;
    if (w->has_lent && w->lent_at != ln_host_turn(&w->host))
        ln_writer_take_back(w);
    if (len == 0)
        return;
    if (!w->has_lent)
        set_mark(w);
    ln_reader_set_lent(w->reader, prefix, len);
    w->has_lent = true;
    w->lent_at = ln_host_turn(&w->host);
    w->lending = true;
}

void ln_writer_take_back(struct ln_writer *w) {
    w->lending = false;
    if (!w->has_lent)
        return;
    undo_writes(w);
    ln_reader_set_lent(w->reader, "", 0);
    w->has_lent = false;
}

/* ---- the end of an entry, and of a layer */

void ln_writer_advance(struct ln_writer *w, uint64_t index) {
    w->index = index;
    w->logged = index > 0;
    w->dirty = false;
    ln_writer_begin(w);
}

void ln_writer_seal(struct ln_writer *w, struct ln_layer *fresh) {
    set_mark(w);
    ln_layers_seal(w->layers, fresh, w->index);
    w->active_since = 0;
    if (!w->logged)
        w->dirty = false;
}

void ln_writer_clear(struct ln_writer *w) {
    ln_layers_clear_active(w->layers);
    w->active_since = 0;
}

void ln_writer_end_commit(struct ln_writer *w) {
    ln_overlay_begin(ln_writer_rows(w));
    if (!w->logged)
        w->dirty = false;
}
