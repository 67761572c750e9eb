/* Opens regular files for reading, without leaving a folder through a symbolic link. Thread-safe.
 * Not installed. */
#ifndef LUNODE_FOLDER_H
#define LUNODE_FOLDER_H

#include <stdbool.h>
#include <sys/stat.h>

/* Opens the file at path if it is inside dir once all links are resolved. Returns its descriptor or
 * a status. It blocks, so it is for threads (worker.h).
 *
 *   -ENOENT    there is no such file, it is outside dir, it is a device, a pipe or a socket, or
 *              its resolved path below dir has a name that starts with a dot
 *   -EISDIR    it is a directory inside dir
 *   -ENOTDIR   dir is missing, or is no directory */
int ln_folder_open(const char *dir, const char *path, struct stat *st);

/* Whether the file is on a file system for which ln_folder_open_cached does not block. */
bool ln_folder_is_local(int fd);

/* Opens a regular file if its path has no link and is in the kernel's cache. Otherwise it returns
 * -EAGAIN, and ln_folder_open must decide. REQUIRES: the path has no ".." after its folder. */
int ln_folder_open_cached(const char *path, struct stat *st);

#endif
