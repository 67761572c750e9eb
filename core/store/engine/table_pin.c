/*   table     := data blocks, filter block, metaindex block, index block, footer
 *   metaindex := 0 name_length:u8 handle_length:u8 name handle …          the filter block's handle
 *   footer    := handle handle zero* magic                48 bytes; of the metaindex and the index
 *   handle    := offset:varint size:varint          a block is followed by compression:u8 crc:u32
 */
#include "table_pin.h"

#include <errno.h>
#include <fcntl.h>
#include <limits.h>
#include <pthread.h>
#include <stdbool.h>
#include <stdint.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/mman.h>
#include <unistd.h>
#include <xxhash.h>

enum { FOOTER = 48, TRAILER = 5, METAINDEX = 512 };

static const char magic[] = "\x57\xfb\x80\x8b\x24\x75\x47\xdb";

struct pin {
    struct pin *next;
    const char *base;
    size_t from, size; /* offsets in the file */
    uint64_t hash;     /* of the bytes between them */
    uint64_t turn;     /* in which it was last found intact */
    char path[];
};

static pthread_mutex_t lock = PTHREAD_MUTEX_INITIALIZER;
static struct pin *pins;
static uint64_t turns;

/* Reads at most 10 bytes. */
static uint64_t read_number(const uint8_t **at) {
    uint64_t value = 0;
    for (int shift = 0; shift < 64; shift += 7) {
        value |= (uint64_t)(**at & 0x7f) << shift;
        if (*(*at)++ < 0x80)
            break;
    }
    return value;
}

/* The offset of the filter block, or 0 if that is not certain. Damage to the bytes that are read
 * here fails LevelDB's checksum, and then it uses no filter. */
static size_t find_filter(int fd, const uint8_t *footer) {
    uint8_t block[METAINDEX] = {0};
    uint64_t offset = read_number(&footer), size = read_number(&footer);
    if (size >= sizeof block || pread(fd, block, size + 1, (off_t)offset) != (ssize_t)size + 1 ||
        block[size] != 0)
        return 0;
    const uint8_t *handle = block + 3 + block[1];
    uint64_t filter = block[1] > 0 ? read_number(&handle) : offset;
    return filter < offset ? filter : offset;
}

static uint64_t hash_of(int fd, size_t from, size_t to) {
    char bytes[16 << 10];
    uint64_t hash = 0;
    for (ssize_t n; from < to && (n = pread(fd, bytes, sizeof bytes, (off_t)from)) > 0;
         from += (size_t)n)
        hash = XXH3_64bits_withSeed(bytes, (size_t)n, hash);
    return hash;
}

/* LevelDB decompresses a compressed index to the heap, so that needs no copy. */
static size_t find_end(int fd, const uint8_t *footer, size_t size, size_t page) {
    uint8_t compression = 0;
    size_t end = (read_number(&footer) + page) & ~(page - 1);
    (void)!pread(fd, &compression, 1, (off_t)(size - FOOTER - TRAILER));
    return compression != 0 && end < size ? end : size;
}

int ln_table_pin(char *base, size_t size, int fd) {
    uint8_t footer[FOOTER];
    char fd_path[32], target[PATH_MAX];
    ssize_t n = size < FOOTER ? 0 : pread(fd, footer, FOOTER, (off_t)(size - FOOTER));
    if (n != FOOTER || memcmp(footer + FOOTER - 8, magic, 8) != 0)
        return n < 0 && errno == EIO ? -EIO : LN_OK;
    size_t page = (size_t)sysconf(_SC_PAGESIZE), from = find_filter(fd, footer) & ~(page - 1);
    size_t len = find_end(fd, footer, size, page) - from;
    if (mmap(base + from, len, PROT_READ | PROT_WRITE, MAP_PRIVATE | MAP_ANONYMOUS | MAP_FIXED, -1,
             0) == MAP_FAILED)
        return -errno;
    if (pread(fd, base + from, len, (off_t)from) != (ssize_t)len)
        return -EIO;
    (void)snprintf(fd_path, sizeof fd_path, "/proc/self/fd/%d", fd);
    n = readlink(fd_path, target, sizeof target);
    struct pin *pin = n > 0 ? calloc(1, sizeof *pin + (size_t)n + 1) : NULL;
    if (!pin)
        return LN_OK; /* only the scrub misses it */
    *pin = (struct pin){.base = base, .from = from, .size = size, .hash = hash_of(fd, from, size)};
    memcpy(pin->path, target, (size_t)n);
    pthread_mutex_lock(&lock);
    pin->next = pins;
    pins = pin;
    pthread_mutex_unlock(&lock);
    return LN_OK;
}

void ln_table_unpin(const void *base) {
    pthread_mutex_lock(&lock);
    struct pin **at = &pins;
    while (*at && (*at)->base != base)
        at = &(*at)->next;
    struct pin *pin = *at;
    if (pin)
        *at = pin->next;
    pthread_mutex_unlock(&lock);
    free(pin);
}

static int compare(const struct pin *pin, struct ln_detail *detail) {
    int fd = open(pin->path, O_RDONLY | O_CLOEXEC);
    if (fd < 0) /* LevelDB unmaps a table before it deletes it */
        return errno == ENOENT ? ln_detail_set(detail, LN_ECORRUPT, "%s is missing", pin->path)
                               : LN_OK;
    bool same = hash_of(fd, pin->from, pin->size) == pin->hash;
    close(fd);
    return same ? LN_OK : ln_detail_set(detail, LN_ECORRUPT, "%s has changed", pin->path);
}

int ln_table_pin_check(const char *dir, struct ln_detail *detail) {
    char real[PATH_MAX];
    size_t len = realpath(dir, real) ? strlen(real) : 0;
    struct pin *due = NULL;
    pthread_mutex_lock(&lock);
    for (struct pin *pin = pins; len > 0 && pin; pin = pin->next)
        if (!strncmp(pin->path, real, len) && pin->path[len] == '/' &&
            (!due || pin->turn < due->turn))
            due = pin;
    int rc = due ? compare(due, detail) : LN_OK;
    if (due && rc == LN_OK)
        due->turn = ++turns;
    pthread_mutex_unlock(&lock);
    return rc;
}
