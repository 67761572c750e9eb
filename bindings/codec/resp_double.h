/* Doubles in replies. They have their shortest text, except while kv applies a log entry of a keys
 * format that wrote 17 digits: scripts and ONCE can store that text (kv/doubles.lua). */
#ifndef LN_RESP_DOUBLE_H
#define LN_RESP_DOUBLE_H

#include "resp.h"

#include <stdbool.h>

/* Applies to the calling thread. */
void ln_reply_use_17_digits(bool on);

/* As ln_resp_put_double, or with 17 digits. */
int ln_reply_put_double(struct ln_buffer *out, double value, int protocol);

#endif
