#include "log_dir.h"

#include "file_mode.h"

#include <dirent.h>
#include <errno.h>
#include <fcntl.h>
#include <inttypes.h>
#include <limits.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/file.h>
#include <sys/stat.h>
#include <unistd.h>

enum { DIGITS = 16, ZEROS = 64 * 1024 };

void ln_log_segment_name(uint64_t number, char out[LN_LOG_NAME]) {
    (void)snprintf(out, LN_LOG_NAME, "%016" PRIx64 ".log", number);
}

/* ---- the directory */

static int sync_parent(int process, const char *path) {
    char parent[PATH_MAX];
    if (snprintf(parent, sizeof parent, "%s/..", path) >= (int)sizeof parent)
        return -ENAMETOOLONG;
    int fd = LN_SYS_IN(process, open, parent, O_RDONLY | O_DIRECTORY | O_CLOEXEC);
    if (fd < 0) /* a parent that may be passed but not read cannot be synced */
        return errno == EACCES ? LN_OK : -errno;
    int rc = LN_SYS(fsync, fd) == 0 ? LN_OK : -errno;
    LN_SYS(close, fd);
    return rc;
}

int ln_log_dir_open(int process, const char *path, bool create, int *fd) {
    if (create && LN_SYS_IN(process, mkdir, path, ln_new_dir_mode) != 0 && errno != EEXIST)
        return -errno;
    int dir = LN_SYS_IN(process, open, path, O_RDONLY | O_DIRECTORY | O_CLOEXEC);
    if (dir < 0)
        return -errno;
    /* Also where it was there: it may be what an open that was cut short has made. */
    int rc = create ? sync_parent(process, path) : LN_OK;
    if (rc == LN_OK)
        *fd = dir;
    else
        LN_SYS(close, dir);
    return rc;
}

int ln_log_dir_lock(int dir_fd, int *lock_fd) {
    int fd = LN_SYS(openat, dir_fd, "LOCK", O_RDWR | O_CREAT | O_CLOEXEC, ln_new_file_mode(dir_fd));
    if (fd < 0)
        return -errno;
    if (LN_SYS(flock, fd, LOCK_EX | LOCK_NB) != 0) {
        int rc = errno == EWOULDBLOCK ? LN_ELOCKED : -errno;
        LN_SYS(close, fd);
        return rc;
    }
    *lock_fd = fd;
    return LN_OK;
}

/* 0: the name is not a segment's. */
static uint64_t number_of(const char *name, const char *suffix) {
    static const char digits[] = "0123456789abcdef";
    uint64_t number = 0;
    for (int i = 0; i < DIGITS; i++) {
        const char *digit = name[i] ? strchr(digits, name[i]) : NULL;
        if (!digit)
            return 0;
        number = number << 4 | (uint64_t)(digit - digits);
    }
    return strcmp(name + DIGITS, suffix) == 0 && number <= UINT32_MAX ? number : 0;
}

static int compare_numbers(const void *a, const void *b) {
    uint64_t x = *(const uint64_t *)a, y = *(const uint64_t *)b;
    return (x > y) - (x < y);
}

struct list {
    const char *suffix;
    uint64_t *numbers;
    size_t count, cap;
};

/* Ignores a name that is not a segment's. */
static int list_add(struct list *list, const char *name) {
    uint64_t number = number_of(name, list->suffix);
    if (number == 0)
        return LN_OK;
    if (list->count == list->cap) {
        size_t more = list->cap ? list->cap * 2 : 16;
        uint64_t *grown = reallocarray(list->numbers, more, sizeof *grown);
        if (!grown)
            return -ENOMEM;
        list->numbers = grown;
        list->cap = more;
    }
    list->numbers[list->count++] = number;
    return LN_OK;
}

static int list_real(int dir_fd, struct list *list) {
    int rc = LN_OK;
    int copy = openat(dir_fd, ".", O_RDONLY | O_DIRECTORY | O_CLOEXEC);
    DIR *dir = copy < 0 ? NULL : fdopendir(copy);
    if (!dir) {
        rc = -errno;
        if (copy >= 0)
            close(copy);
        return rc;
    }
    struct dirent *entry = NULL;
    while (rc == LN_OK && (errno = 0, entry = readdir(dir)) != NULL)
        rc = list_add(list, entry->d_name);
    if (rc == LN_OK && errno != 0) /* a list with holes would look like a log with holes */
        rc = -errno;
    closedir(dir);
    return rc;
}

static int list_simulated(int dir_fd, struct list *list) {
    char name[LN_SYSTEM_TEXT];
    int rc = LN_OK;
    for (size_t i = 0; rc == LN_OK && (rc = ln_simulated->list(dir_fd, i, name)) == LN_OK; i++)
        rc = list_add(list, name);
    return rc == LN_EOF ? LN_OK : rc;
}

static int list_files(int dir_fd, const char *suffix, uint64_t **numbers, size_t *count) {
    struct list list = {.suffix = suffix};
    int rc = ln_is_simulated(dir_fd) ? list_simulated(dir_fd, &list) : list_real(dir_fd, &list);
    if (rc != LN_OK) {
        free(list.numbers);
        return rc;
    }
    if (list.count > 0)
        qsort(list.numbers, list.count, sizeof *list.numbers, compare_numbers);
    *numbers = list.numbers;
    *count = list.count;
    return LN_OK;
}

int ln_log_dir_list(int dir_fd, uint64_t **numbers, size_t *count) {
    return list_files(dir_fd, ".log", numbers, count);
}

int ln_log_dir_set_aside(int dir_fd) {
    char name[LN_LOG_NAME], aside[2 * LN_LOG_NAME];
    uint64_t *numbers = NULL, *old = NULL;
    size_t count = 0, old_count = 0;
    int rc = ln_log_dir_list(dir_fd, &numbers, &count);
    if (rc == LN_OK && count > 0)
        rc = list_files(dir_fd, ".log.damaged", &old, &old_count);
    for (size_t i = 0; rc == LN_OK && i < old_count + count; i++) {
        ln_log_segment_name(i < old_count ? old[i] : numbers[i - old_count], name);
        (void)snprintf(aside, sizeof aside, "%s.damaged", name);
        if (i < old_count)
            (void)LN_SYS(unlinkat, dir_fd, aside, 0);
        else if (LN_SYS(renameat, dir_fd, name, dir_fd, aside) != 0)
            rc = -errno;
    }
    free(numbers);
    free(old);
    return rc;
}

/* ---- segments */

int ln_log_write_zeros(int fd, uint64_t from, uint64_t to) {
    static const char zeros[ZEROS];
    int rc = LN_OK;
    for (uint64_t at = from; rc == LN_OK && at < to; at += ZEROS)
        rc = ln_log_write(fd, zeros, to - at < ZEROS ? (size_t)(to - at) : ZEROS, at);
    return rc;
}

int ln_log_allocate(int fd, uint64_t size) {
    struct stat st;
    int rc;
    do
        rc = LN_SYS(fallocate, fd, 0, 0, (off_t)size) == 0 ? LN_OK : -errno;
    while (rc == -EINTR);
    if (rc != -EOPNOTSUPP)
        return rc;
    if (LN_SYS(fstat, fd, &st) != 0)
        return -errno;
    /* This file system cannot preallocate, but writing allocates too. */
    return ln_log_write_zeros(fd, (uint64_t)st.st_size, size);
}

int ln_log_segment_make(int dir_fd, uint64_t number, uint64_t size, bool *fatal, int *fd) {
    char name[LN_LOG_NAME];
    *fatal = false;
    ln_log_segment_name(number, name);
    int rc = ln_log_segment_remove(dir_fd, number); /* what an attempt that failed has left */
    if (rc != LN_OK)
        return rc;
    int made = LN_SYS(openat, dir_fd, name, O_RDWR | O_CREAT | O_EXCL | O_CLOEXEC,
                      ln_new_file_mode(dir_fd));
    if (made < 0)
        return -errno;
    rc = ln_log_allocate(made, size);
    if (rc == LN_OK && (LN_SYS(fsync, made) != 0 || LN_SYS(fsync, dir_fd) != 0)) {
        *fatal = true;
        rc = -errno;
    }
    if (rc == LN_OK) {
        *fd = made;
        return LN_OK;
    }
    LN_SYS(close, made);
    (void)LN_SYS(unlinkat, dir_fd, name, 0);
    return rc;
}

int ln_log_segment_remove(int dir_fd, uint64_t number) {
    char name[LN_LOG_NAME];
    ln_log_segment_name(number, name);
    return LN_SYS(unlinkat, dir_fd, name, 0) == 0 || errno == ENOENT ? LN_OK : -errno;
}

/* ---- bytes */

int ln_log_write(int fd, const char *data, size_t len, uint64_t offset) {
    while (len > 0) {
        ssize_t n = LN_SYS(pwrite, fd, data, len, (off_t)offset);
        if (n < 0 && errno == EINTR)
            continue;
        if (n <= 0)
            return n < 0 ? -errno : -EIO;
        data += n;
        len -= (size_t)n;
        offset += (uint64_t)n;
    }
    return LN_OK;
}

int ln_log_pread(int fd, char *data, size_t len, uint64_t offset, size_t *got) {
    size_t have = 0;
    while (have < len) {
        ssize_t n = LN_SYS(pread, fd, data + have, len - have, (off_t)(offset + have));
        if (n < 0 && errno == EINTR)
            continue;
        if (n < 0)
            return -errno;
        if (n == 0)
            break;
        have += (size_t)n;
    }
    *got = have;
    return LN_OK;
}

int ln_log_datasync(int fd) {
    return LN_SYS(fdatasync, fd) == 0 ? LN_OK : -errno;
}
