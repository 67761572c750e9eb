/* One LevelDB database with group commit, for the peers of `lunode new server`. It has the options
 * of lunode's engine. Any error ends the process. */
#ifndef LUNODE_BENCH_DATABASE_H
#define LUNODE_BENCH_DATABASE_H

#include <leveldb/c.h>
#include <stdbool.h>
#include <stdio.h>
#include <stdlib.h>

static struct {
    leveldb_t *db;
    leveldb_readoptions_t *read;
    leveldb_writeoptions_t *write;
    leveldb_writebatch_t *batch;
    bool has_batch;  /* it is not empty */
    bool needs_sync; /* something has changed since the last commit */
} database;

static inline void database_check(const char *error) {
    if (error) {
        fprintf(stderr, "LevelDB: %s\n", error);
        exit(1);
    }
}

static inline void database_open(const char *dir) {
    leveldb_options_t *options = leveldb_options_create();
    leveldb_options_set_create_if_missing(options, 1);
    leveldb_options_set_cache(options, leveldb_cache_create_lru(64 << 20));
    leveldb_options_set_filter_policy(options, leveldb_filterpolicy_create_bloom(10));
    leveldb_options_set_write_buffer_size(options, 16 << 20);
    leveldb_options_set_max_file_size(options, 8 << 20);
    leveldb_options_set_block_size(options, 1 << 10);
    char *error = NULL;
    database.db = leveldb_open(options, dir, &error);
    database_check(error);
    database.read = leveldb_readoptions_create();
    database.write = leveldb_writeoptions_create();
    database.batch = leveldb_writebatch_create();
}

static inline void database_write_batch(bool sync) {
    char *error = NULL;
    leveldb_writeoptions_set_sync(database.write, sync);
    leveldb_write(database.db, database.write, database.batch, &error);
    database_check(error);
    leveldb_writebatch_clear(database.batch);
    database.has_batch = false;
}

/* Returns the value, which the caller frees, or NULL. It sees the writes before it. */
static inline char *database_get(const char *key, size_t key_len, size_t *len) {
    if (database.has_batch)
        database_write_batch(false);
    char *error = NULL;
    char *value = leveldb_get(database.db, database.read, key, key_len, len, &error);
    database_check(error);
    return value;
}

/* A NULL value deletes the key. */
static inline void database_set(const char *key, size_t key_len, const char *value, size_t len) {
    if (value)
        leveldb_writebatch_put(database.batch, key, key_len, value, len);
    else
        leveldb_writebatch_delete(database.batch, key, key_len);
    database.has_batch = true;
    database.needs_sync = true;
}

/* Returns when all writes are on disk. */
static inline void database_commit(void) {
    if (database.needs_sync)
        database_write_batch(true);
    database.needs_sync = false;
}

#endif
