#include "log_mark.h"

#include "file_mode.h"
#include "log_dir.h"
#include "log_impl.h"

#include <endian.h>
#include <errno.h>
#include <fcntl.h>
#include <unistd.h>
#include <xxhash.h>

static const char name[] = "SYNCED";

static uint64_t checksum(const uint64_t words[3]) {
    return htole64(XXH3_64bits(words + 1, 2 * sizeof *words));
}

void ln_log_mark_read(int dir_fd, struct ln_log_synced_mark *mark) {
    uint64_t words[3] = {0};
    size_t got = 0;
    int fd = LN_SYS(openat, dir_fd, name, O_RDONLY | O_CLOEXEC);
    if (fd < 0)
        return;
    if (ln_log_pread(fd, (char *)words, sizeof words, 0, &got) == LN_OK &&
        words[0] == checksum(words))
        *mark = (struct ln_log_synced_mark){le64toh(words[1]), le64toh(words[2])};
    LN_SYS(close, fd);
}

static int put(const struct ln_log *log) {
    uint64_t size = log->capacity < log->segment_size ? log->capacity : log->segment_size;
    uint64_t words[3] = {0, htole64(log->synced_position), htole64(size)};
    words[0] = checksum(words);
    return ln_log_write(log->mark_fd, (const char *)words, sizeof words, 0);
}

void ln_log_mark_write(struct ln_log *log) {
    if (log->mark_fd >= 0)
        (void)put(log); /* the previous mark is still true */
}

static int open_mark(const struct ln_log *log) {
    return LN_SYS(openat, log->dir_fd, name, O_WRONLY | O_CREAT | O_CLOEXEC,
                  ln_new_file_mode(log->dir_fd));
}

void ln_log_mark_renew(struct ln_log *log) {
    int fd = log->guard == LN_LOG_UNGUARDED ? -1 : open_mark(log);
    if (fd < 0)
        return;
    if (log->mark_fd >= 0)
        LN_SYS(close, log->mark_fd);
    log->mark_fd = fd;
    ln_log_mark_write(log);
}

int ln_log_mark_begin(struct ln_log *log) {
    if (LN_SYS(fsync, log->fd) != 0) /* the size that opening has given the segment */
        return -errno;
    log->mark_fd = open_mark(log);
    int rc = log->mark_fd < 0 ? -errno : put(log);
    if (rc == LN_OK && (LN_SYS(fsync, log->mark_fd) != 0 || LN_SYS(fsync, log->dir_fd) != 0))
        rc = -errno;
    return rc == -ENOSPC || rc == -EDQUOT ? LN_OK : rc;
}

int ln_log_mark_remove(int dir_fd) {
    return LN_SYS(unlinkat, dir_fd, name, 0) == 0 || errno == ENOENT ? LN_OK : -errno;
}
