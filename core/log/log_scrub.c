/* Verifies the files of an open log, a piece at a time. */
#include "log_dir.h"
#include "log_impl.h"
#include "log_window.h"

#include <errno.h>
#include <fcntl.h>
#include <inttypes.h>
#include <sys/stat.h>

static int damaged(struct ln_log *log, const char *why) {
    return ln_detail_set(&log->detail, LN_ECORRUPT,
                         "the log in %s is damaged: segment %016" PRIx64 ".log, offset %" PRIu64
                         ": %s",
                         log->dir, log->scrub.number, log->scrub.offset, why);
}

static int check_header(struct ln_log *log, struct ln_log_window *w) {
    struct ln_log_header header;
    const char *bytes = NULL;
    size_t have = 0;
    int rc = ln_log_window_get(w, 0, LN_LOG_HEADER, &bytes, &have);
    if (rc != LN_OK)
        return ln_log_refuse(log, rc, "reading the log");
    if (have < LN_LOG_HEADER || !ln_log_header_decode(bytes, log->scrub.number, &header))
        return damaged(log, "the header is damaged");
    if (log->scrub.previous_end > 0 && header.previous_end != log->scrub.previous_end)
        return damaged(log, "records are missing before this segment");
    log->scrub.offset = LN_LOG_HEADER;
    return LN_OK;
}

/* LN_EOF at the end of the segment. */
static int check_records(struct ln_log *log, struct ln_log_window *w, size_t bytes) {
    bool is_last = log->scrub.number == log->number;
    for (uint64_t to = log->scrub.offset + bytes; log->scrub.offset <= to;) {
        struct ln_log_at at;
        if (is_last && log->scrub.offset >= log->written)
            return w->size < log->capacity ? damaged(log, "the file is cut short") : LN_EOF;
        int rc = ln_log_window_record(w, log->scrub.number, log->scrub.offset, &at);
        if (rc != LN_OK)
            return ln_log_refuse(log, rc, "reading the log");
        if (at.found != LN_LOG_AT_RECORD)
            return at.why || is_last ? damaged(log, at.why ? at.why : "records are missing")
                                     : LN_EOF;
        log->scrub.offset += at.size;
    }
    return LN_OK;
}

static int check_segment(struct ln_log *log, size_t bytes) {
    char name[LN_LOG_NAME];
    struct ln_log_window w;
    struct stat st = {0};
    if (log->scrub.number == log->number && log->written == 0)
        return LN_EOF; /* its header is still in memory */
    ln_log_segment_name(log->scrub.number, name);
    int fd = LN_SYS(openat, log->dir_fd, name, O_RDONLY | O_CLOEXEC);
    if (fd < 0 && errno == ENOENT)
        return damaged(log, "the file is missing");
    int rc = fd < 0 || LN_SYS(fstat, fd, &st) != 0 ? ln_log_refuse(log, -errno, "reading the log")
                                                   : LN_OK;
    ln_log_window_init(&w, fd, rc == LN_OK ? (uint64_t)st.st_size : 0);
    if (rc == LN_OK && log->scrub.offset == 0)
        rc = check_header(log, &w);
    if (rc == LN_OK)
        rc = check_records(log, &w, bytes);
    ln_log_window_close(&w);
    return rc;
}

int ln_log_scrub(struct ln_log *log, size_t bytes) {
    if (log->status != LN_OK)
        return log->status;
    if (log->scrub.number < log->lowest)
        log->scrub = (struct ln_log_scrub){.number = log->lowest};
    int rc = check_segment(log, bytes);
    if (rc == LN_EOF && log->scrub.number < log->number) {
        log->scrub = (struct ln_log_scrub){log->scrub.number + 1, 0, log->scrub.offset};
        return LN_OK;
    }
    if (rc != LN_OK)
        log->scrub.number = 0;
    if (rc == LN_EOF)
        ln_log_mark_renew(log);
    return rc;
}
