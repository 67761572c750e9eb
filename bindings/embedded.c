#include "embedded.h"

#include <errno.h>
#include <fcntl.h>
#include <limits.h>
#include <link.h>
#include <stdbool.h>
#include <stdint.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/mman.h>
#include <sys/stat.h>
#include <unistd.h>

#define BINARY  "/proc/self/exe"
#define SECTION ".lunode_files" /* see bindings.cmake */
#define MODULES "lunode"

/* objcopy does not align the section. */
struct __attribute__((packed)) entry {
    char name[88];
    uint32_t offset, size;
};

struct __attribute__((packed)) index {
    uint32_t count;
    struct entry entries[];
};

static struct {
    char root[PATH_MAX];
    char *binary; /* the mapping of the whole file */
    size_t binary_size;
    const struct index *index; /* NULL without the section */
    bool is_build_tree;
} files;

static const void *find_section(const char *binary) {
    const ElfW(Ehdr) *header = (const void *)binary;
    const ElfW(Shdr) *sections = (const void *)(binary + header->e_shoff);
    for (size_t i = 0; i < header->e_shnum; i++) {
        const char *names = binary + sections[header->e_shstrndx].sh_offset;
        if (strcmp(names + sections[i].sh_name, SECTION) == 0)
            return binary + sections[i].sh_offset;
    }
    return NULL;
}

static int map_binary(void) {
    int fd = open(BINARY, O_RDONLY | O_CLOEXEC);
    if (fd < 0)
        return -errno;
    files.binary_size = (size_t)lseek(fd, 0, SEEK_END);
    files.binary = mmap(NULL, files.binary_size, PROT_READ, MAP_PRIVATE, fd, 0);
    int rc = files.binary == MAP_FAILED ? -errno : 0;
    (void)close(fd);
    return rc;
}

int ln_embedded_open(const char *root) {
    char modules[PATH_MAX];
    if (snprintf(modules, sizeof modules, "%s" MODULES, root) >= PATH_MAX)
        return -ENAMETOOLONG;
    (void)snprintf(files.root, sizeof files.root, "%s", root);
    struct stat status;
    files.is_build_tree = lstat(modules, &status) == 0 && S_ISLNK(status.st_mode);

    int rc = map_binary();
    if (rc == 0)
        files.index = find_section(files.binary);
    return rc;
}

/* A build tree links to scripts/, whose edits apply without a build. Once a build has replaced this
 * binary, those files belong to the new one. */
static bool follows_source_tree(void) {
    struct stat status;
    return files.is_build_tree && stat(BINARY, &status) == 0 && status.st_nlink > 0;
}

static int compare_name(const void *name, const void *entry) {
    return strcmp(name, ((const struct entry *)entry)->name);
}

/* The stream gets a copy, so that the contents need not stay in the process's memory. */
static FILE *open_entry(const struct entry *entry) {
    const char *contents = (const char *)(files.index->entries + files.index->count);
    FILE *stream = fmemopen(NULL, (size_t)entry->size + 1, "w+"); /* it appends a NUL */
    if (!stream)
        return NULL;
    (void)fwrite(contents + entry->offset, 1, entry->size, stream);
    (void)fseek(stream, 0, SEEK_SET);

    size_t start = (size_t)(contents - files.binary);
    start -= start % (size_t)getpagesize();
    (void)madvise(files.binary + start, files.binary_size - start, MADV_DONTNEED);
    return stream;
}

/* Lua asks for large files, so its calls of fopen have this name. */
/* NOLINTBEGIN(*-reserved-identifier,cert-dcl*) */
FILE *__real_fopen64(const char *path, const char *mode);
FILE *__wrap_fopen64(const char *path, const char *mode);

__attribute__((used)) FILE *__wrap_fopen64(const char *path, const char *mode) {
    size_t root_size = strlen(files.root);
    bool is_read = mode[0] == 'r' && !strchr(mode, '+');
    if (!files.index || !is_read || strncmp(path, files.root, root_size) != 0)
        return __real_fopen64(path, mode);

    /* The root also has the modules of other libraries. */
    const char *name = path + root_size;
    if (strncmp(name, MODULES, strlen(MODULES)) != 0 || follows_source_tree())
        return __real_fopen64(path, mode);

    const struct entry *entry =
        bsearch(name, files.index->entries, files.index->count, sizeof *entry, compare_name);
    if (entry)
        return open_entry(entry);
    if (name[strlen(MODULES)] != '/')
        return __real_fopen64(path, mode);

    /* Another version's lunode/x.lua must not hide this version's lunode/x/init.lua. */
    errno = ENOENT;
    return NULL;
}
/* NOLINTEND(*-reserved-identifier,cert-dcl*) */
