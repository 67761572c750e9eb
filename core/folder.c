#include "folder.h"

#include <errno.h>
#include <fcntl.h>
#include <limits.h>
#include <linux/magic.h>
#include <linux/openat2.h>
#include <stdlib.h>
#include <string.h>
#include <sys/syscall.h>
#include <sys/vfs.h>
#include <unistd.h>

/* Without O_NONBLOCK, a pipe would wait for its writer. */
enum { READING = O_RDONLY | O_CLOEXEC | O_NONBLOCK | O_NOCTTY };

/* Takes fd, and returns it if it is a regular file. */
static int keep_regular(int fd, struct stat *st) {
    int rc = fstat(fd, st) == 0 ? fd : -errno;
    if (rc >= 0 && !S_ISREG(st->st_mode))
        rc = S_ISDIR(st->st_mode) ? -EISDIR : -ENOENT;
    if (rc < 0)
        (void)close(fd);
    return rc;
}

/* Opens a resolved name below the directory fd, which it takes. It opens one component at a time,
 * because one of them may have been replaced by a link since the name was resolved. */
static int descend(int fd, char *name) {
    while (fd >= 0 && name) {
        const char *component = strsep(&name, "/");
        int flags = name ? O_PATH | O_DIRECTORY | O_CLOEXEC : READING;
        int next = openat(fd, component, flags | O_NOFOLLOW);
        if (next < 0)
            next = -errno;
        (void)close(fd);
        fd = next;
    }
    return fd;
}

/* Takes the descriptor of root, which is a resolved path. */
static int open_below(int fd, const char *root, const char *path) {
    char resolved[PATH_MAX];
    size_t len = strcmp(root, "/") == 0 ? 0 : strlen(root);
    int rc = -ENOENT;
    if (!realpath(path, resolved))
        rc = -errno;
    else if (strcmp(resolved, root) == 0)
        rc = -EISDIR;
    else if (strncmp(resolved, root, len) == 0 && resolved[len] == '/' &&
             !strstr(resolved + len, "/."))
        return descend(fd, resolved + len + 1);
    (void)close(fd);
    return rc;
}

int ln_folder_open(const char *dir, const char *path, struct stat *st) {
    char root[PATH_MAX];
    int fd = realpath(dir, root) ? open(root, O_PATH | O_DIRECTORY | O_CLOEXEC) : -1;
    if (fd < 0)
        return errno == ENOENT ? -ENOTDIR : -errno;
    fd = open_below(fd, root, path);
    if (fd == -ENOTDIR || fd == -ELOOP || fd == -ENAMETOOLONG || fd == -ENXIO)
        return -ENOENT;
    return fd < 0 ? fd : keep_regular(fd, st);
}

/* NFS and FUSE ask their server in every open, even if the path is cached. */
bool ln_folder_is_local(int fd) {
    struct statfs fs;
    if (fstatfs(fd, &fs) != 0)
        return false;
    switch ((unsigned)fs.f_type) {
    case BTRFS_SUPER_MAGIC:
    case EXT4_SUPER_MAGIC:
    case OVERLAYFS_SUPER_MAGIC:
    case TMPFS_MAGIC:
    case XFS_SUPER_MAGIC:
        return true;
    default:
        return false;
    }
}

int ln_folder_open_cached(const char *path, struct stat *st) {
    struct open_how how = {.flags = READING, .resolve = RESOLVE_CACHED | RESOLVE_NO_SYMLINKS};
    int fd = (int)syscall(SYS_openat2, AT_FDCWD, path, &how, sizeof how);
    return fd >= 0 && keep_regular(fd, st) >= 0 ? fd : -EAGAIN;
}
