#include "log_renew.h"

#include "log_dir.h"

#include <errno.h>
#include <fcntl.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/stat.h>
#include <unistd.h>

/* BLOCK: what writes around the system's memory are aligned to, at least. */
enum { PIECE = 1 << 20, BLOCK = 4096 };

static const char copy_name[] = "copy.tmp"; /* no segment's name */

int ln_log_renew_clean(int dir_fd) {
    return LN_SYS(unlinkat, dir_fd, copy_name, 0) == 0 || errno == ENOENT ? LN_OK : -errno;
}

static int open_segment(int dir_fd, uint64_t number, int flags) {
    char name[LN_LOG_NAME];
    ln_log_segment_name(number, name);
    int fd = LN_SYS(openat, dir_fd, name, flags | O_CLOEXEC);
    return fd < 0 ? -errno : fd;
}

/* Not copy_file_range: a file system may let both files share what was never written. */
static int copy_bytes(int from, int to, char *piece, uint64_t end) {
    int rc = LN_OK;
    for (uint64_t at = 0; rc == LN_OK && at < end; at += PIECE) {
        size_t n = end - at < PIECE ? (size_t)(end - at) : PIECE, got = 0;
        rc = ln_log_pread(from, piece, n, at, &got);
        if (rc == LN_OK)
            rc = ln_log_write(to, piece, got, at);
    }
    return rc;
}

/* Whoever opens the log, the file stays that of its owner. */
static int keep_rights(int from, int to) {
    struct stat old, new;
    if (ln_is_simulated(to))
        return LN_OK;
    if (fstat(from, &old) != 0 || fstat(to, &new) != 0)
        return -errno;
    if ((old.st_uid != new.st_uid || old.st_gid != new.st_gid) &&
        fchown(to, old.st_uid, old.st_gid) != 0)
        return -errno;
    return fchmod(to, old.st_mode & 07777) == 0 ? LN_OK : -errno;
}

static int make_copy(int dir_fd, int from, char *piece, const struct ln_log_renewal *r) {
    int to = LN_SYS(openat, dir_fd, copy_name, O_WRONLY | O_CREAT | O_EXCL | O_CLOEXEC, 0600);
    if (to < 0)
        return -errno;
    int rc = keep_rights(from, to);
    if (rc == LN_OK && r->size > 0)
        rc = ln_log_allocate(to, r->size);
    if (rc == LN_OK)
        rc = copy_bytes(from, to, piece, r->end);
    if (rc == LN_OK && LN_SYS(fsync, to) != 0)
        rc = -errno;
    LN_SYS(close, to);
    return rc;
}

int ln_log_renew_copy(int dir_fd, const struct ln_log_renewal *r) {
    char name[LN_LOG_NAME], *piece = malloc(PIECE);
    int from = open_segment(dir_fd, r->number, O_RDONLY);
    int rc = from < 0 ? from : piece ? LN_OK : -ENOMEM;
    if (rc == LN_OK)
        rc = make_copy(dir_fd, from, piece, r);
    ln_log_segment_name(r->number, name);
    if (rc == LN_OK && LN_SYS(renameat, dir_fd, copy_name, dir_fd, name) != 0)
        rc = -errno;
    if (rc != LN_OK)
        (void)ln_log_renew_clean(dir_fd);
    if (from >= 0)
        LN_SYS(close, from);
    free(piece);
    return rc;
}

/* A write around the system's memory begins at a block, also where it goes on after a short one. */
static int write_blocks(int fd, const char *data, size_t len, uint64_t offset) {
    while (len > 0) {
        ssize_t n = LN_SYS(pwrite, fd, data, len, (off_t)offset);
        if (n < 0 && errno != EINTR)
            return -errno;
        size_t done = n > 0 ? (size_t)n / BLOCK * BLOCK : 0;
        data += done;
        len -= done;
        offset += done;
    }
    return LN_OK;
}

/* Whole blocks: of the first one, what is on disk is written again as it is. */
static int rewrite(int from, int to, char *piece, const struct ln_log_renewal *r) {
    int rc = LN_OK;
    for (uint64_t at = r->from / BLOCK * BLOCK; rc == LN_OK && at < r->until; at += PIECE) {
        uint64_t left = (r->until - at + BLOCK - 1) / BLOCK * BLOCK;
        size_t n = left < PIECE ? (size_t)left : PIECE, got = 0;
        size_t keep = at >= r->end ? 0 : r->end - at < n ? (size_t)(r->end - at) : n;
        memset(piece, 0, n);
        rc = ln_log_pread(from, piece, keep, at, &got);
        if (rc == LN_OK)
            rc = write_blocks(to, piece, n, at);
    }
    return rc == LN_OK ? ln_log_datasync(to) : rc;
}

int ln_log_renew_in_place(int dir_fd, const struct ln_log_renewal *r) {
    char *room = malloc(PIECE + BLOCK);
    char *piece = room + (BLOCK - (uintptr_t)room % BLOCK);
    int from = open_segment(dir_fd, r->number, O_RDONLY);
    int to = open_segment(dir_fd, r->number, O_WRONLY | O_DIRECT);
    if (to == -EINVAL) /* a file system that knows no such writes */
        to = open_segment(dir_fd, r->number, O_WRONLY);
    int rc = from < 0 ? from : to < 0 ? to : room ? rewrite(from, to, piece, r) : -ENOMEM;
    if (from >= 0)
        LN_SYS(close, from);
    if (to >= 0)
        LN_SYS(close, to);
    free(room);
    return rc;
}
