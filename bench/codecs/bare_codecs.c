/* bare_codecs NAME FILE COUNT SIZE: the CPU seconds of COUNT digests or decompressions of a file by
 * the bare library. SIZE is that of the decompressed data. Each call allocates its own output. */
#include <openssl/evp.h>
#include <snappy-c.h>
#include <stdbool.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <time.h>
#include <zlib.h>

static char input[4 << 20];

static bool gunzip(size_t len, char *output, size_t size) {
    z_stream z = {.next_in = (Bytef *)input, .avail_in = (uInt)len, .avail_out = (uInt)size};
    z.next_out = (Bytef *)output;
    bool ok = inflateInit2(&z, MAX_WBITS + 16) == Z_OK && inflate(&z, Z_FINISH) == Z_STREAM_END;
    return inflateEnd(&z) == Z_OK && ok;
}

static bool run(const char *name, size_t len, size_t size) {
    char *output = malloc(size);
    bool ok;
    if (strcmp(name, "gunzip") == 0)
        ok = gunzip(len, output, size);
    else if (strcmp(name, "unsnappy") == 0)
        ok = snappy_uncompress(input, len, output, &size) == SNAPPY_OK;
    else
        ok = EVP_Q_digest(NULL, name, NULL, input, len, (unsigned char *)output, NULL);
    free(output);
    return ok;
}

int main(int argc, char **argv) {
    FILE *file = argc == 5 ? fopen(argv[2], "rb") : NULL;
    if (!file)
        return 2;
    size_t len = fread(input, 1, sizeof input, file), size = strtoul(argv[4], NULL, 10);
    bool ok = run(argv[1], len, size); /* the first call initializes the library */
    clock_t started = clock();
    for (long left = strtol(argv[3], NULL, 10); left > 0; left--)
        ok = ok && run(argv[1], len, size);
    printf("%f\n", (double)(clock() - started) / CLOCKS_PER_SEC);
    return ok ? 0 : 1;
}
