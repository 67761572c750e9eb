/* Scripts of clients: Lua 5.1, as Redis has it, beside the Lua 5.4 of the node. This header is all
 * that the two know of each other, and has no types of either; bindings/script/script.c is on the
 * other side.
 *
 * A state keeps compiled scripts, and nothing else from one run to the next: globals and libraries
 * cannot be changed. What a script does follows from its text, its arguments, the replies to its
 * commands and the seed, so that all members and each replay come to the same: no clock, no
 * addresses that can be seen.
 *
 * A run is bounded by steps and memory. Steps are instructions, and what functions do that can
 * last. How much garbage there is depends on what ran before, so a state that has run others says
 * LN_SCRIPT_CROWDED well below the bound: then the run has to be undone, and done again in a new
 * state, whose word is the same everywhere. */
#ifndef LUNODE_SCRIPT_H
#define LUNODE_SCRIPT_H

#include "buffer.h"

#include <stdbool.h>
#include <stddef.h>
#include <stdint.h>

struct ln_script;

struct ln_script_word {
    const char *data;
    size_t len;
};

enum ln_script_kind {
    LN_SCRIPT_NULL,
    LN_SCRIPT_INTEGER,
    LN_SCRIPT_STRING,
    LN_SCRIPT_REPLY, /* data: a reply in the Redis protocol */
    LN_SCRIPT_STOP,  /* there is no going on: the run ends as if crowded */
};

/* What a command returns. Borrowed until the next one. */
struct ln_script_value {
    enum ln_script_kind kind;
    int64_t integer;
    const char *data;
    size_t len;
    int64_t steps; /* that the command has taken, beside what each does */
};

enum { LN_SCRIPT_CHECK = 0 };

/* Whoever runs the script. None of these may raise. */
struct ln_script_host {
    /* With the protocol LN_SCRIPT_CHECK the command does not run: the value says whether it may. */
    void (*call)(void *context, const struct ln_script_word *words, size_t count, int protocol,
                 struct ln_script_value *value);
    void (*log)(void *context, int level, const char *text, size_t len);
    /* The i-th word of those that come with the script, from 0 on. */
    struct ln_script_word (*word)(void *context, size_t i);
};

enum ln_script_end {
    LN_SCRIPT_DONE,    /* the reply is in `out`, an error's, too */
    LN_SCRIPT_CROWDED, /* to be done again in a new state */
    LN_SCRIPT_STEPS,   /* too many steps */
    LN_SCRIPT_MEMORY,  /* too much memory */
    LN_SCRIPT_KILLED,  /* the host has said so: the reply is an error */
    LN_SCRIPT_PAUSED,  /* its slice is over: ln_script_go_on */
};

struct ln_script_run {
    int script;           /* of ln_script_load */
    const char *function; /* of a library: this one is called; "": the reply lists all; else NULL */
    const char *name;     /* for errors: the script's SHA1, or that of the function */
    void *context;        /* the host's */
    size_t first;         /* the word that is the first key */
    size_t keys, count;   /* words from there on: keys, and keys and arguments together */
    int protocol;         /* of the reply */
    uint64_t seed;
    bool has_drawn; /* set by math.random */
    int64_t steps;  /* that it may take; then: that are left */
    int64_t slice;  /* after how many of them it pauses; 0: never */
    struct ln_buffer *out;
};

enum { LN_SCRIPT_TEXT = 256 }; /* of an error, with its end */

/* NULL: no memory. The host is borrowed. Without `is_7_4`, scripts see Redis 7.0.11 and a
 * redis.acl_check_cmd that permits everything, as old entries need. With `has_server`, the global
 * `server` is another name of `redis`, as in Valkey. */
struct ln_script *ln_script_new(const struct ln_script_host *host, bool is_7_4, bool has_server);
void ln_script_free(struct ln_script *s);

/* Compiles a script, or a library of functions: its number, from 1 on; or 0, and why.
 *
 * At each call of a function, the library's variables have the values that its text gives them,
 * whatever calls before have done: see kept.c. */
int ln_script_load(struct ln_script *s, const char *text, size_t len, bool library,
                   char error[LN_SCRIPT_TEXT]);
void ln_script_unload(struct ln_script *s, int script);

/* Runs one. REQUIRES: none runs in this state, nor has paused. */
enum ln_script_end ln_script_run(struct ln_script *s, struct ln_script_run *run);

/* The one that has paused goes on, with the `run` that it was begun with. kill: it ends instead,
 * whatever it catches. REQUIRES: one has paused; until it has ended, the state does nothing else.
 */
enum ln_script_end ln_script_go_on(struct ln_script *s, bool kill);
bool ln_script_is_paused(const struct ln_script *s);

/* Bytes that the state takes. */
size_t ln_script_memory(const struct ln_script *s);

/* The SHA1 of some bytes, in 40 hexadecimal digits. */
void ln_script_sha1(const void *data, size_t len, char digits[40]);

#endif
