/* The program's vDSO. In any doubt it makes the call, and the tracer gives the same value. */
#include "page.h"

#define SECOND 1000000000
enum { READS_PER_GAIN = 512, FOLLOWED_READS = 32 };
enum { LOGGED_POINTS_PER_GAIN = 1 << 20, LOGGED_POINTS_PER_READ = 64 };
enum { REALTIME = 0, MONOTONIC = 1, REALTIME_COARSE = 5, TAI = 11 };
enum { MONOTONIC_RAW = 4, MONOTONIC_COARSE = 6, BOOTTIME = 7 };

/* The system calls of x86-64. A compiler for musl may lack the kernel's headers. */
enum { GETTIMEOFDAY = 96, GETTID = 186, TIME = 201, CLOCK_GETTIME = 228 };

extern char file[] __attribute__((visibility("hidden")));

static long call(long number, long first, long second, long thread) {
    register long r8 __asm__("r8") = FROM_VDSO, r9 __asm__("r9") = thread;
    __asm__ volatile("syscall"
                     : "+a"(number)
                     : "D"(first), "S"(second), "r"(r8), "r"(r9)
                     : "rcx", "r11", "memory");
    return number;
}

/* Reads a clock that is not agreed. Go does that many times per request. */
static long read_real(int clock, uint64_t *out) {
    int (*kernel)(int, uint64_t *) = *(void **)(file + PRIVATE_AT);
    return kernel ? kernel(clock, out) : call(CLOCK_GETTIME, clock, (long)out, 0);
}

static const struct rules *rules(void) { return (struct rules *)(file + RULES_AT); }

/* The same as `agreed_ns`, under the mechanism `timers`. */
static uint64_t logged_ns(struct header header, volatile struct row *row, int is_monotonic) {
    if (row->request != header.request) {
        row->calls = 0;
        row->request = header.request;
    }
    int is_ahead = row->slept_ns > header.start_ns;
    uint64_t points = is_monotonic && !is_ahead ? 1 : LOGGED_POINTS_PER_READ;
    uint64_t period = LOGGED_POINTS_PER_GAIN + rules()->has_odd_period;
    if (__atomic_add_fetch(&row->calls, points, __ATOMIC_RELAXED) < period)
        return is_ahead ? row->slept_ns : header.start_ns;
    __atomic_sub_fetch(&row->calls, points, __ATOMIC_RELAXED);
    return 0;
}

/* Returns the thread's time, or 0 if the tracer must answer. `counts` is 1 if the read counts. */
static uint64_t agreed_ns(uint64_t thread, uint64_t counts, int is_monotonic) {
    struct header header = *(volatile struct header *)(file + HEADER_AT);
    volatile struct row *row = (struct row *)(file + ROWS_AT) + thread % ROWS;
    uint64_t real[2];
    if (!header.request || header.check != check_of(header)) return 0;
    if (row->owner != thread || row->request > header.request) return 0;
    if (rules()->has_timers) return logged_ns(header, row, is_monotonic);
    if (read_real(MONOTONIC, real)) return 0;
    if (real[0] * SECOND + real[1] >= header.lease_end_ns) return 0;
    if (row->request != header.request) {
        row->calls = row->slept_ns = 0;
        row->request = header.request;
    }
    /* One instruction, because a signal handler may read the clock too. */
    uint64_t calls = __atomic_add_fetch(&row->calls, counts, __ATOMIC_RELAXED);
    uint64_t now = header.start_ns + row->slept_ns;
    if (!rules()->is_steady) return now + calls / READS_PER_GAIN * 1000;
    uint64_t period = READS_PER_GAIN + FOLLOWED_READS + rules()->has_odd_period;
    if (!counts || (calls != READS_PER_GAIN && calls < period)) return now;
    /* The tracer counts this read. It begins to follow the thread, or decides on the gain. */
    __atomic_sub_fetch(&row->calls, counts, __ATOMIC_RELAXED);
    return 0;
}

long __vdso_clock_gettime(int clock, uint64_t *out) {
    if (clock == MONOTONIC && out && !rules()->has_timers) return read_real(clock, out);
    int is_wall = clock == REALTIME || clock == REALTIME_COARSE || clock == TAI;
    int is_monotonic = clock == MONOTONIC || clock == MONOTONIC_RAW || clock == MONOTONIC_COARSE ||
                       clock == BOOTTIME;
    int is_agreed = is_wall || (is_monotonic && rules()->has_timers);
    uint64_t thread = is_agreed && out ? call(GETTID, 0, 0, 0) : 0;
    uint64_t now = thread ? agreed_ns(thread, 1, is_monotonic) : 0;
    if (!now) return call(CLOCK_GETTIME, clock, (long)out, thread);
    if (is_monotonic) now -= rules()->boot_ns;
    out[0] = now / SECOND, out[1] = now % SECOND;
    return 0;
}

long __vdso_gettimeofday(uint64_t *out, uint64_t *zone) {
    uint64_t thread = call(GETTID, 0, 0, 0), now = out ? agreed_ns(thread, 1, 0) : 0;
    if (!now) return call(GETTIMEOFDAY, (long)out, (long)zone, thread);
    if (zone) *zone = 0;
    out[0] = now / SECOND, out[1] = now % SECOND / 1000;
    return 0;
}

long __vdso_time(uint64_t *out) {
    uint64_t thread = call(GETTID, 0, 0, 0), now = agreed_ns(thread, 0, 0);
    if (!now) return call(TIME, (long)out, 0, thread);
    if (out) *out = now / SECOND;
    return now / SECOND;
}
