#include "memory_limit.h"

#include <limits.h>
#include <stdint.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/resource.h>

/* Version 1 of control groups writes "no limit" as a number near 2^63. */
#define NO_LIMIT ((uint64_t)1 << 62)

/* The rest of the first line of a file that contains `label`, or NULL. */
static char *find_line(const char *root, const char *name, const char *label, char line[PATH_MAX]) {
    char path[2 * PATH_MAX], *found = NULL;
    (void)snprintf(path, sizeof path, "%s%s", root, name);
    FILE *file = fopen(path, "re");
    if (!file)
        return NULL;
    while (!found && fgets(line, PATH_MAX, file))
        found = strstr(line, label);
    (void)fclose(file);
    if (!found)
        return NULL;
    line[strcspn(line, "\n")] = '\0';
    return found + strlen(label);
}

static bool has_resource_limit(int resource) {
    struct rlimit limit;
    return getrlimit(resource, &limit) != 0 || limit.rlim_cur != RLIM_INFINITY;
}

/* A group's limit also binds the groups below it. A container may have its own group mounted at the
 * top, so a missing directory does not end the search. */
static bool has_group_limit(const char *root, const char *label, const char *mount,
                            const char *file, const char *field) {
    char groups[PATH_MAX], name[PATH_MAX], line[PATH_MAX];
    char *group = find_line(root, "/proc/self/cgroup", label, groups);
    while (group) {
        (void)snprintf(name, sizeof name, "%s%s/%s", mount, group, file);
        const char *limit = find_line(root, name, field, line);
        if (limit && strcmp(limit, "max") != 0 && strtoull(limit, NULL, 10) < NO_LIMIT)
            return true;
        char *slash = strrchr(group, '/');
        if (!slash)
            break;
        *slash = '\0';
    }
    return false;
}

bool ln_memory_is_plentiful(const char *root, size_t bytes) {
    char line[PATH_MAX];
    if (has_resource_limit(RLIMIT_AS) || has_resource_limit(RLIMIT_DATA))
        return false;
    if (has_group_limit(root, "0::", "/sys/fs/cgroup", "memory.max", "") ||
        has_group_limit(root, "0::", "/sys/fs/cgroup", "memory.high", "") ||
        has_group_limit(root, ":memory:", "/sys/fs/cgroup/memory", "memory.limit_in_bytes", ""))
        return false;
    /* Only this shows the limit of a version 1 group above the mounted one, such as an ECS task. */
    if (has_group_limit(root, ":memory:", "/sys/fs/cgroup/memory", "memory.stat",
                        "hierarchical_memory_limit "))
        return false;
    const char *kibibytes = find_line(root, "/proc/meminfo", "MemAvailable:", line);
    return kibibytes && strtoull(kibibytes, NULL, 10) >= bytes / 1024;
}
