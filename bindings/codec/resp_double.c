#include "resp_double.h"

#include <math.h>
#include <stdio.h>

static _Thread_local bool uses_17_digits;

void ln_reply_use_17_digits(bool on) {
    uses_17_digits = on;
}

int ln_reply_put_double(struct ln_buffer *out, double value, int protocol) {
    if (!uses_17_digits || isnan(value))
        return ln_resp_put_double(out, value, protocol);
    char line[40];
    size_t len = (size_t)snprintf(line, sizeof line, ",%.17g\r\n", value);
    if (protocol == 2)
        return ln_resp_put_bulk(out, line + 1, len - 3);
    return ln_buffer_append(out, line, len);
}
