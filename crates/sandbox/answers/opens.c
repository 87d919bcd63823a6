/* Opens a path without a stop once the tracer has seen it. The tracer reports each path only once,
 * notes who writes to the state, and otherwise changes only the opening of random devices. */
#include "library.h"

enum { WRITES = 03, ONLY_FOLDER = 0200000 };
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

/* Returns what tells this call from others, or 0 if it must not be marked. */
static uint64_t key_of(const char *path, int flags) {
    /* The filter lets a folder pass anyway. */
    if (!is_on() || flags & ONLY_FOLDER || !is_ordinary(path)) return 0;
    if (!(flags & WRITES)) return hash(path);
    /* The tracer must see each process write, and a relative path may lead elsewhere now. */
    return *path == '/' ? hash(path) + 2 * call(GETPID, 0, 0, 0, 0, 0, 0) : 0;
}

long agreed_openat(int folder, const char *path, int flags, int mode) {
    if (is_on() && notes()->has_container) return finish(open_by_row(folder, path, flags, mode));
    uint64_t sum = key_of(path, flags);
    uint64_t *slot = &seen[sum / 2 % PATHS];
    int is_seen = sum && __atomic_load_n(slot, __ATOMIC_RELAXED) == sum;
    long result = cancellable_call(OPENAT, is_seen ? DIRECT(folder) : folder, (long)path, flags, mode, 0);
    if (sum && result >= 0) __atomic_store_n(slot, sum, __ATOMIC_RELAXED);
    return finish(result);
}

/* On x86-64, a variadic caller passes the mode in the same register. */
long agreed_open(const char *path, int flags, int mode) {
    return agreed_openat(CURRENT_FOLDER, path, flags, mode);
}
