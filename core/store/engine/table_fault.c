#include "table_fault.h"

#include <errno.h>
#include <fcntl.h>
#include <signal.h>
#include <stdatomic.h>
#include <stdbool.h>
#include <stdint.h>
#include <stdio.h>
#include <string.h>
#include <sys/mman.h>
#include <unistd.h>

enum { LINE = 512 };

static struct sigaction former;
static _Thread_local volatile unsigned faults;
static _Thread_local char last[LINE];
static char first[LINE];
static atomic_int first_state; /* 1: it is being written; 2: it is there */

/* ---- in the signal handler: system calls, and nothing that allocates or locks */

static uintptr_t read_hex(const char **at) {
    uintptr_t value = 0;
    for (int digit = 0;; ++*at) {
        char c = **at;
        if (c >= '0' && c <= '9')
            digit = c - '0';
        else if (c >= 'a' && c <= 'f')
            digit = c - 'a' + 10;
        else
            return value;
        value = value << 4 | (uintptr_t)digit;
    }
}

/* "7f0c1000-7f0c2000 r--s 00000000 fe:00 131 /data/db/000005.ldb" */
static bool is_at(const char *line, uintptr_t address) {
    uintptr_t from = read_hex(&line);
    line++;
    return from <= address && address < read_hex(&line);
}

/* The file that is mapped there; an empty name: none. */
static void find_file(uintptr_t address, char path[LINE]) {
    char chunk[4096], line[LINE] = {0};
    size_t len = 0;
    int fd = open("/proc/self/maps", O_RDONLY | O_CLOEXEC);
    path[0] = 0;
    for (ssize_t n; !path[0] && fd >= 0 && (n = read(fd, chunk, sizeof chunk)) > 0;) {
        for (ssize_t i = 0; i < n && !path[0]; i++) {
            if (chunk[i] != '\n') {
                line[len] = chunk[i];
                len += len < LINE - 1;
                continue;
            }
            line[len] = 0;
            len = 0;
            const char *name = is_at(line, address) ? strchr(line, '/') : NULL;
            if (name)
                memcpy(path, name, strlen(name) + 1);
        }
    }
    if (fd >= 0)
        close(fd);
}

static bool is_table(const char *path) {
    const char *dot = strrchr(path, '.');
    return dot && strncmp(dot, ".ldb", 4) == 0; /* " (deleted)" may follow */
}

static bool clear_page(uintptr_t address) {
    uintptr_t size = (uintptr_t)sysconf(_SC_PAGESIZE);
    void *page = (void *)(address & ~(size - 1)); /* NOLINT(performance-no-int-to-ptr) */
    return mmap(page, size, PROT_READ, MAP_PRIVATE | MAP_ANONYMOUS | MAP_FIXED, -1, 0) == page;
}

static void say(const char *path) {
    static const char before[] = "lunode: exiting because this cannot be read: ";
    (void)!write(STDERR_FILENO, before, sizeof before - 1);
    (void)!write(STDERR_FILENO, path, strlen(path));
    (void)!write(STDERR_FILENO, "\n", 1);
}

static void on_bus_error(int signal, siginfo_t *info, void *context) {
    char path[LINE];
    int saved = errno, none = 0;
    uintptr_t address = (uintptr_t)info->si_addr;
    (void)context;
    find_file(address, path);
    if (info->si_code == BUS_ADRERR && is_table(path) && clear_page(address)) {
        memcpy(last, path, sizeof last);
        faults++;
        if (atomic_compare_exchange_strong(&first_state, &none, 1)) {
            memcpy(first, path, sizeof first);
            atomic_store(&first_state, 2);
        }
    } else {
        if (former.sa_handler == SIG_DFL)
            say(path[0] ? path : "memory");
        (void)sigaction(signal, &former, NULL); /* the same instruction meets it next */
    }
    errno = saved;
}

/* ---- outside of it */

/* Whoever else has set a handler meanwhile gets what is not ours. */
void ln_table_fault_watch(void) {
    struct sigaction action = {.sa_sigaction = on_bus_error, .sa_flags = SA_SIGINFO | SA_RESTART};
    struct sigaction now;
    sigemptyset(&action.sa_mask);
    if (sigaction(SIGBUS, NULL, &now) != 0 || now.sa_sigaction == on_bus_error)
        return;
    former = now;
    (void)sigaction(SIGBUS, &action, NULL);
}

unsigned ln_table_faults(void) {
    return faults;
}

const char *ln_table_fault_path(void) {
    if (faults > 0)
        return last;
    return atomic_load(&first_state) == 2 ? first : NULL;
}
