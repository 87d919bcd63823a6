/* A preloaded library that gives OpenSSL the tracer's random bytes as they are.
 *
 * OpenSSL's own generator mixes in addresses and the processor's counter, so its keys would differ
 * between instances. This library changes values, so logs replay through it. */

enum { GETPID = 39, GETRANDOM = 318, INTERRUPTED = -4 };

/* As a call's fourth argument, this asks for another stream. `src/program/tracer/devices.rs` has
 * the same mark. */
#define FIRST_DRAW 0x71756f7273656564

/* OpenSSL's `RAND_METHOD`. */
struct method {
    int (*seed)(const void *bytes, int count);
    int (*bytes)(unsigned char *out, int count);
    void (*clean_up)(void);
    int (*add)(const void *bytes, int count, double entropy);
    int (*pseudo_bytes)(unsigned char *out, int count);
    int (*status)(void);
};

__attribute__((weak)) int RAND_set_rand_method(const struct method *method);

static long call(long number, long first, long second, long mark) {
    register long fourth __asm__("r10") = mark;
    /* The program's next `getrandom` must not find the mark left over. */
    __asm__ volatile("syscall; xor %%r10d, %%r10d"
                     : "+a"(number), "+r"(fourth)
                     : "D"(first), "S"(second), "d"(0)
                     : "rcx", "r11", "memory", "cc");
    return number;
}

/* A forked worker seeds itself at any time, and must not shift the draws of a request. */
static int is_first_draw(void) {
    static long last;
    long process = call(GETPID, 0, 0, 0);
    return __atomic_exchange_n(&last, process, __ATOMIC_RELAXED) != process;
}

static int draw(unsigned char *out, int count) {
    long mark = count > 0 && is_first_draw() ? FIRST_DRAW : 0;
    while (count > 0) {
        long drawn = call(GETRANDOM, (long)out, count, mark);
        if (drawn == INTERRUPTED) continue;
        if (drawn <= 0) return 0;
        out += drawn, count -= drawn;
    }
    return count == 0;
}

static int ignore_seed(const void *bytes, int count) { return 1; }
static int ignore_entropy(const void *bytes, int count, double entropy) { return 1; }
static int is_ready(void) { return 1; }

static const struct method agreed = {ignore_seed, draw, 0, ignore_entropy, draw, is_ready};

/* These two also serve a copy of OpenSSL that is loaded later. */
int RAND_bytes(unsigned char *out, int count) { return draw(out, count); }
int RAND_priv_bytes(unsigned char *out, int count) { return draw(out, count); }

/* OpenSSL's own calls, as for a new key, pass by those names. */
__attribute__((constructor)) static void start(void) {
    if (RAND_set_rand_method) RAND_set_rand_method(&agreed);
}
