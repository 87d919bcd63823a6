/* Opens a path without a stop once the tracer has seen it. The tracer reports each path only once,
 * and otherwise changes only the opening of random devices. */
#include "library.h"

/* With one of these flags, the filter lets the call pass anyway. */
enum { WRITES_OR_FOLDER = 0200003 };
enum { PATHS = 1024, PATH_BYTES_MAX = 4096 };

static uint64_t seen[PATHS];

/* Whether a path can be read to its end, and cannot name a random device. */
static int is_ordinary(const char *path) {
    const char *word = "random", *expected = word;
    for (const char *at = path; at < path + PATH_BYTES_MAX; at++) {
        if ((at == path || (long)at % PAGE_BYTES == 0) && !is_readable(at)) return 0;
        if (!*at) return 1;
        if (*at != *expected) expected = word;
        if (*at == *expected && !*++expected) return 0;
    }
    return 0;
}

long agreed_openat(int folder, const char *path, int flags, int mode) {
    uint64_t sum = is_on() && !(flags & WRITES_OR_FOLDER) && is_ordinary(path) ? hash(path) : 0;
    uint64_t *slot = &seen[sum / 2 % PATHS];
    int is_seen = sum && __atomic_load_n(slot, __ATOMIC_RELAXED) == sum;
    long result = cancellable_call(OPENAT, is_seen ? DIRECT(folder) : folder, (long)path, flags, mode);
    if (sum && result >= 0) __atomic_store_n(slot, sum, __ATOMIC_RELAXED);
    return finish(result);
}

/* On x86-64, a variadic caller passes the mode in the same register. */
long agreed_open(const char *path, int flags, int mode) {
    return agreed_openat(CURRENT_FOLDER, path, flags, mode);
}
