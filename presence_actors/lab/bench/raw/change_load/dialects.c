#include <stddef.h>
#include <string.h>

#include "dialect.h"

extern const struct dialect messages_dialect, native_dialect, phoenix_dialect, socket_io_dialect;

static const struct dialect *const dialects[] = {
    &messages_dialect,
    &native_dialect,
    &phoenix_dialect,
    &socket_io_dialect,
};

const struct dialect *find_dialect(const char *name) {
    for (size_t at = 0; at < sizeof dialects / sizeof *dialects; at++) {
        if (strcmp(dialects[at]->name, name) == 0) return dialects[at];
    }
    fail("unknown dialect %s", name);
}
