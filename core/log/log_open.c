/* Opening a log: finds where it ends, cuts off what is torn, and makes the rest durable. */
#include "log_dir.h"
#include "log_impl.h"
#include "log_renew.h"
#include "log_scan.h"

#include <errno.h>
#include <fcntl.h>
#include <stdio.h>
#include <sys/stat.h>
#include <unistd.h>

int ln_log_note(struct ln_log_index *index, const struct ln_log_facts *facts, uint8_t type,
                uint64_t entry, uint64_t term, uint64_t position) {
    if (type <= LN_LOG_MAX_TYPE) {
        int rc = ln_log_index_reserve(index);
        if (rc == LN_OK)
            ln_log_index_add(index, entry, term, position);
        return rc;
    }
    if (type == LN_LOG_RESET || facts->last < facts->first)
        ln_log_index_cut_suffix(index, 0);
    else if (type == LN_LOG_SUFFIX)
        ln_log_index_cut_suffix(index, facts->last);
    else if (type == LN_LOG_PREFIX)
        ln_log_index_cut_prefix(index, facts->first);
    return LN_OK;
}

enum { MAX_RENEWALS = 8 };

struct recovery {
    struct ln_log *log;
    struct ln_log_scan scan;
    struct ln_detail *detail;
    int renewals;
};

static int on_finding(void *arg, const struct ln_log_finding *f) {
    struct recovery *r = arg;
    return f->kind == LN_LOG_FOUND_RECORD
               ? ln_log_note(&r->log->index, &r->scan.facts, f->record.type, f->record.index,
                             f->record.term, ln_log_position(f->segment, f->offset))
               : LN_OK;
}

static int fail(struct recovery *r, int status, const char *doing) {
    if (status == LN_ECORRUPT)
        return ln_detail_set(
            r->detail, status,
            "the log in %s is damaged: %s; nothing was changed; run `lunode check` for details",
            r->log->dir, r->scan.damage);
    if (status == LN_EVERSION)
        return ln_detail_set(r->detail, status,
                             "the log in %s has a newer format than this lunode knows (%d); run a "
                             "newer lunode",
                             r->log->dir, LN_LOG_VERSION);
    if (status == -ENOSPC || status == -EDQUOT)
        return ln_detail_set(
            r->detail, status,
            "cannot %s the log in %s: %s; free disk space, or choose segments of less "
            "than %u bytes",
            doing, r->log->dir, ln_status_text(status), (unsigned)r->log->segment_size);
    return ln_detail_set(r->detail, status, "cannot %s the log in %s: %s", doing, r->log->dir,
                         ln_status_text(status));
}

/* ---- what is not known to be on disk */

/* A log that was closed was synced before: all that is not is the record which says so. What is
 * behind the end must not be taken for a part of the log later, when new records have come to lie
 * before it; so it goes, too. */
static int renew_segment(struct recovery *r, uint64_t number) {
    const struct ln_log_scan *s = &r->scan;
    struct ln_log_renewal renewal = {.number = number, .size = s->mark.size};
    struct stat st;
    char name[LN_LOG_NAME];
    ln_log_segment_name(number, name);
    if (LN_SYS(fstatat, r->log->dir_fd, name, &st, 0) != 0)
        return -errno;
    if (number == ln_log_position_number(s->synced))
        renewal.from = ln_log_position_offset(s->synced);
    renewal.end = number == s->number ? s->end : (uint64_t)st.st_size;
    renewal.until = number == s->number ? s->garbage_end : renewal.end;
    /* Garbage that has survived a rewrite is in a bad block, which only a new file avoids. */
    bool in_place = s->closed && r->renewals == 0;
    int rc = in_place ? -ENOSPC : ln_log_renew_copy(r->log->dir_fd, &renewal);
    return rc == -ENOSPC || rc == -EDQUOT ? ln_log_renew_in_place(r->log->dir_fd, &renewal) : rc;
}

static int renew(struct recovery *r) {
    uint64_t from = ln_log_position_number(r->scan.synced);
    int rc = LN_OK;
    for (size_t i = 0; rc == LN_OK && i < r->scan.count; i++) {
        uint64_t number = r->scan.numbers[i];
        if (number >= from && number >= r->scan.lowest && number <= r->scan.number)
            rc = renew_segment(r, number);
    }
    return rc == LN_OK && LN_SYS(fsync, r->log->dir_fd) != 0 ? -errno : rc;
}

/* From the last one back, each durably before the next: there must never be a gap. */
static int remove_later(struct recovery *r) {
    int rc = LN_OK;
    for (size_t i = r->scan.count; rc == LN_OK && i > 0 && r->scan.numbers[i - 1] > r->scan.number;
         i--) {
        rc = ln_log_segment_remove(r->log->dir_fd, r->scan.numbers[i - 1]);
        if (rc == LN_OK && LN_SYS(fsync, r->log->dir_fd) != 0)
            rc = -errno;
    }
    return rc;
}

/* Segments that hold nothing any more, and that a crash has kept from being removed. */
static void remove_earlier(struct recovery *r) {
    struct ln_log *log = r->log;
    uint64_t until;
    log->lowest = log->number;
    if (log->facts.first <= log->facts.last)
        log->lowest =
            ln_log_position_number(ln_log_index_find(&log->index, log->facts.first, &until).value);
    for (size_t i = 0; i < r->scan.count && r->scan.numbers[i] < log->lowest; i++)
        (void)ln_log_segment_remove(log->dir_fd, r->scan.numbers[i]);
}

/* ---- the segment where it goes on */

static int write_first_header(struct ln_log *log) {
    struct ln_log_header header = {.version = LN_LOG_VERSION,
                                   .number = log->number,
                                   .synced = ln_log_position(log->number, 0),
                                   .facts = LN_LOG_FACTS_EMPTY};
    char bytes[LN_LOG_HEADER];
    ln_log_header_encode(&header, bytes);
    int rc = ln_log_write(log->fd, bytes, sizeof bytes, 0);
    log->end = sizeof bytes;
    return rc == LN_OK ? ln_log_datasync(log->fd) : rc;
}

static int make_first(struct ln_log *log) {
    bool fatal;
    log->number = log->lowest = 1;
    log->capacity = log->segment_size;
    int rc = ln_log_segment_make(log->dir_fd, 1, log->segment_size, &fatal, &log->fd);
    return rc == LN_OK ? write_first_header(log) : rc;
}

static int open_last(struct ln_log *log) {
    char name[LN_LOG_NAME];
    struct stat st;
    ln_log_segment_name(log->number, name);
    log->fd = LN_SYS(openat, log->dir_fd, name, O_RDWR | O_CLOEXEC);
    if (log->fd < 0 || LN_SYS(fstat, log->fd, &st) != 0)
        return -errno;
    /* A full disk is no reason not to open: entries will ask for a new segment then. */
    log->capacity = (uint64_t)st.st_size;
    if (log->capacity < log->segment_size && ln_log_allocate(log->fd, log->segment_size) == LN_OK)
        log->capacity = log->segment_size;
    return LN_OK;
}

/* ---- the whole */

static int scan(struct recovery *r) {
    r->scan = (struct ln_log_scan){.dir_fd = r->log->dir_fd, .fn = on_finding, .arg = r};
    if (r->log->guard == LN_LOG_EXPECTED)
        r->scan.mark.position = ln_log_position(1, LN_LOG_HEADER);
    return ln_log_scan_run(&r->scan);
}

/* What was renewed is read again: the system may have let go of what only it had, and then the log
 * ends where the disk does. */
static int scan_and_renew(struct recovery *r) {
    int rc = scan(r);
    for (r->renewals = 0; rc == LN_OK && r->scan.number > 0 && !r->scan.headless; r->renewals++) {
        if (r->renewals > 0 && r->scan.garbage_end <= r->scan.end)
            return LN_OK;
        if (r->renewals == MAX_RENEWALS)
            return ln_detail_set(r->detail, -EIO,
                                 "the log in %s does not read back as it was written; move the "
                                 "directory to another disk",
                                 r->log->dir);
        rc = remove_later(r);
        if (rc == LN_OK)
            rc = renew(r);
        if (rc != LN_OK)
            return fail(r, rc, "write to");
        ln_log_scan_free(&r->scan);
        ln_log_index_free(&r->log->index);
        rc = scan(r);
    }
    return rc == LN_OK ? LN_OK : fail(r, rc, "read");
}

static int take_up(struct recovery *r) {
    struct ln_log *log = r->log;
    log->facts = r->scan.facts;
    log->number = r->scan.number;
    log->end = r->scan.end;
    if (log->number == 0 || r->scan.headless) {
        int rc = remove_later(r);
        return rc == LN_OK ? make_first(log) : rc;
    }
    int rc = open_last(log);
    if (rc == LN_OK)
        remove_earlier(r);
    return rc;
}

int ln_log_recover(struct ln_log *log, struct ln_detail *detail) {
    struct recovery r = {.log = log, .detail = detail};
    int rc = ln_log_renew_clean(log->dir_fd);
    if (rc == LN_OK && log->guard == LN_LOG_REPLACED) {
        rc = ln_log_dir_set_aside(log->dir_fd);
        if (rc == LN_OK)
            rc = ln_log_mark_remove(log->dir_fd);
    }
    if (rc != LN_OK)
        return fail(&r, rc, "write to");
    rc = scan_and_renew(&r);
    if (rc == LN_OK) {
        rc = take_up(&r);
        if (rc != LN_OK)
            rc = fail(&r, rc, "write to");
    }
    ln_log_scan_free(&r.scan);
    log->tail_start = log->written = log->end;
    log->synced_position = ln_log_position(log->number, log->end);
    log->closed_end = r.scan.closed ? log->synced_position : 0;
    log->synced = log->facts.last;
    if (rc == LN_OK && log->guard != LN_LOG_UNGUARDED && (rc = ln_log_mark_begin(log)) != LN_OK)
        rc = fail(&r, rc, "write to");
    return rc;
}
