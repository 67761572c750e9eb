#include "error_stream.h"

#include "clock.h"
#include "loop.h"
#include "thread.h"

#include <errno.h>
#include <fcntl.h>
#include <inttypes.h>
#include <limits.h>
#include <poll.h>
#include <pthread.h>
#include <signal.h>
#include <stdarg.h>
#include <stdatomic.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/ioctl.h>
#include <sys/socket.h>
#include <unistd.h>

enum { MAX_QUEUED = 256 << 10, MAX_PIPE = 1 << 20, MAX_WARNING = 1024 }; /* bytes */
enum { SHORT_WAIT = 100, LONG_WAIT = 2000, MILLISECOND = 1000000 };

struct message {
    struct message *next;
    size_t len;
    char bytes[];
};

static struct {
    pthread_mutex_t mutex;
    pthread_cond_t progress;
    struct message *first, *last; /* without the one that the thread is writing */
    size_t queued;
    pid_t pid;           /* of the process that has the thread; 0 while there is none */
    int64_t progress_at; /* when the reader last took bytes */
    uint64_t dropped, reported;
    bool has_exit_handler;
    atomic_bool is_json, is_urgent;
} stream = {.mutex = PTHREAD_MUTEX_INITIALIZER, .progress = PTHREAD_COND_INITIALIZER};

/* Returns the number of bytes that are done with. Other processes share the descriptor's flags, so
 * it stays blocking; a writable pipe takes PIPE_BUF bytes at once. */
static size_t write_some(const char *bytes, size_t len, int timeout) {
    if (poll(&(struct pollfd){.fd = STDERR_FILENO, .events = POLLOUT}, 1, timeout) <= 0)
        return 0;
    ssize_t n = write(STDERR_FILENO, bytes, len < PIPE_BUF ? len : PIPE_BUF);
    return n >= 0 ? (size_t)n : errno == EINTR || errno == EAGAIN ? 0 : len;
}

static size_t format_warning(char line[MAX_WARNING], char *text) {
    for (char *c = text; *c; c++)
        if (*c == '"' || *c == '\\' || (unsigned char)*c < ' ')
            *c = '?';
    return (size_t)snprintf(line, MAX_WARNING,
                            stream.is_json ? "{\"level\":\"warn\",\"message\":\"%.900s\"}\n"
                                           : "lunode: %.900s\n",
                            text);
}

static struct message *take_first(void) {
    struct message *message = stream.first;
    stream.first = message->next;
    stream.queued -= message->len;
    return message;
}

/* REQUIRES: the mutex is held. It is released while the write blocks. */
static void write_all(const char *bytes, size_t len) {
    for (size_t at = 0; at < len;) {
        pthread_mutex_unlock(&stream.mutex);
        at += write_some(bytes + at, len - at, -1);
        pthread_mutex_lock(&stream.mutex);
        stream.progress_at = ln_clock_nanoseconds(CLOCK_MONOTONIC);
        pthread_cond_broadcast(&stream.progress);
    }
}

static void *drain(void *arg) {
    pthread_mutex_lock(&stream.mutex);
    while (stream.first || stream.reported < stream.dropped) {
        if (stream.reported < stream.dropped) {
            char text[128], line[MAX_WARNING];
            (void)snprintf(text, sizeof text,
                           "%" PRIu64 " messages were dropped, because standard error was not read",
                           stream.dropped - stream.reported);
            stream.reported = stream.dropped;
            write_all(line, format_warning(line, text));
        } else {
            struct message *message = take_first();
            write_all(message->bytes, message->len);
            free(message);
        }
    }
    stream.pid = 0;
    pthread_cond_broadcast(&stream.progress);
    pthread_mutex_unlock(&stream.mutex);
    return arg;
}

/* The bytes in the kernel: of a socket or a terminal, or else of a pipe. */
static int unread_bytes(void) {
    int count = 0;
    if (ioctl(STDERR_FILENO, TIOCOUTQ, &count) != 0)
        (void)ioctl(STDERR_FILENO, FIONREAD, &count);
    return count;
}

/* Returns false if the reader has taken nothing for that long. */
static bool await_progress(int milliseconds) {
    int64_t due = stream.progress_at + (int64_t)milliseconds * MILLISECOND;
    struct timespec at = {.tv_sec = due / LN_SECOND, .tv_nsec = due % LN_SECOND};
    if (ln_clock_nanoseconds(CLOCK_MONOTONIC) >= due)
        return false;
    int unread = unread_bytes();
    if (pthread_cond_clockwait(&stream.progress, &stream.mutex, CLOCK_MONOTONIC, &at) == 0)
        return true;
    /* The descriptor becomes writable only after the reader has taken a page or more. */
    if (unread_bytes() >= unread)
        return false;
    stream.progress_at = ln_clock_nanoseconds(CLOCK_MONOTONIC);
    return true;
}

/* If the thread cannot start, the next message tries again. */
static void start_thread(void) {
    pthread_t thread;
    if (ln_thread_start(&thread, drain, NULL) == 0) {
        (void)pthread_detach(thread);
        stream.pid = getpid();
        stream.progress_at = ln_clock_nanoseconds(CLOCK_MONOTONIC);
        stream.has_exit_handler = stream.has_exit_handler || atexit(ln_error_stream_flush) == 0;
    }
}

static void enqueue(const char *bytes, size_t len) {
    /* A slow reader slows the writer down, and loses nothing. */
    while (stream.first && stream.queued + len > MAX_QUEUED) {
        if (!await_progress(stream.is_urgent ? SHORT_WAIT : LONG_WAIT) && stream.first) {
            free(take_first());
            stream.dropped++;
        }
    }
    struct message *message = malloc(sizeof *message + len);
    if (!message) {
        stream.dropped++;
        return;
    }
    *message = (struct message){.len = len};
    memcpy(message->bytes, bytes, len);
    *(stream.first ? &stream.last->next : &stream.first) = message;
    stream.last = message;
    stream.queued += len;
    if (stream.pid != getpid())
        start_thread();
}

void ln_error_stream_write(const char *bytes, size_t len) {
    pthread_mutex_lock(&stream.mutex);
    /* A terminal is writable while it has room for one byte, so only the thread writes to it. The
     * wait keeps the message in order with standard output. */
    bool is_terminal = isatty(STDERR_FILENO);
    for (size_t n = !is_terminal; stream.pid == 0 && !stream.first && len > 0 && n > 0;
         bytes += n, len -= n)
        n = write_some(bytes, len, 0);
    if (len > 0)
        enqueue(bytes, len);
    while (is_terminal && stream.pid != 0 && await_progress(SHORT_WAIT))
        continue;
    pthread_mutex_unlock(&stream.mutex);
}

void ln_error_stream_print(const char *format, ...) {
    char *text = NULL;
    va_list arguments;
    va_start(arguments, format);
    int len = vasprintf(&text, format, arguments);
    va_end(arguments);
    if (len >= 0) {
        ln_error_stream_write(text, (size_t)len);
        free(text);
    }
}

void ln_error_stream_report(const char *text, size_t len) {
    static const char prefix[] = "lunode: ";
    size_t start = sizeof prefix - 1;
    char *line = malloc(start + len + 1);
    if (!line)
        return;
    memcpy(line, prefix, start);
    memcpy(line + start, text, len);
    line[start + len] = '\n';
    ln_error_stream_write(line, start + len + 1);
    free(line);
}

void ln_error_stream_warn(const char *format, ...) {
    char text[MAX_WARNING], line[MAX_WARNING];
    va_list arguments;
    va_start(arguments, format);
    (void)vsnprintf(text, sizeof text, format, arguments);
    va_end(arguments);
    ln_error_stream_write(line, format_warning(line, text));
}

void ln_error_stream_report_signal(int signum) {
    char line[96];
    char *end = stpcpy(line, stream.is_json ? "{\"level\":\"info\",\"message\":\"" : "lunode: ");
    end = stpcpy(stpcpy(end, "terminated by SIG"), sigabbrev_np(signum));
    end = stpcpy(end, stream.is_json ? "\"}\n" : "\n");
    if (poll(&(struct pollfd){.fd = STDERR_FILENO, .events = POLLOUT}, 1, 0) > 0)
        (void)!write(STDERR_FILENO, line, (size_t)(end - line));
}

void ln_error_stream_set_json(bool is_json) {
    stream.is_json = is_json;
}

void ln_error_stream_set_urgent(void) {
    stream.is_urgent = true;
}

void ln_error_stream_flush(void) {
    pthread_mutex_lock(&stream.mutex);
    if (stream.pid == getpid()) {
        /* A larger buffer in the kernel keeps the queue for a reader that resumes after the exit.
         */
        (void)fcntl(STDERR_FILENO, F_SETPIPE_SZ, MAX_PIPE);
        (void)setsockopt(STDERR_FILENO, SOL_SOCKET, SO_SNDBUF, &(int){MAX_PIPE}, sizeof(int));
        stream.progress_at = ln_clock_nanoseconds(CLOCK_MONOTONIC);
        while (stream.pid != 0 && await_progress(LONG_WAIT))
            continue;
        /* A socket, such as the journal's, stops being writable long before it is full. The last
         * messages, which explain the exit, still fit. */
        while (stream.first) {
            struct message *message = take_first();
            if (stream.queued < PIPE_BUF)
                (void)send(STDERR_FILENO, message->bytes, message->len,
                           MSG_DONTWAIT | MSG_NOSIGNAL);
            free(message);
        }
    }
    pthread_mutex_unlock(&stream.mutex);
}

uint64_t ln_error_stream_dropped(void) {
    pthread_mutex_lock(&stream.mutex);
    uint64_t dropped = stream.dropped;
    pthread_mutex_unlock(&stream.mutex);
    return dropped;
}
