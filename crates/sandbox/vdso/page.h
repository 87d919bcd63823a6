/* The clock file: the vDSO's image, then the header, then one row per thread.
 * `src/program/clock_file.rs` has the same layout. */
#include <stdint.h>

#define HEADER_AT 4096
#define FILE_TIME_AT (HEADER_AT + 32)
#define NOTES_AT (HEADER_AT + 64)
#define RULES_AT (HEADER_AT + 128)
#define ROWS_AT 8192
#define ROWS 1024

/* A private page follows the file. It holds the address of the kernel's `clock_gettime`, or 0. */
#define PRIVATE_AT (ROWS_AT + ROWS * 32)

/* In r8 of a call from the vDSO. It says that r9 holds the thread's id as the program sees it. */
#define FROM_VDSO 0x71756f72636c6b31

/* The replica writes this before each request. Request 0 means that the tracer must answer. */
struct header {
    uint64_t request, start_ns, lease_end_ns, check;
};

/* From edition 3 on, the replica writes this with the header. Files that are written get this time. */
struct file_time {
    uint64_t agreed_ns, check;
};

/* From edition 3 on, the tracer writes this for the library in `answers/`. It never reads it. */
struct notes {
    uint64_t generation, real_port, seen_port, is_off, user_changes, dates_python, has_own_network;
    uint64_t has_container;
};

/* The replica writes this with the header. From edition 4 on, only the tracer lets a clock gain time.
 * Under `timers`, the monotonic clocks follow the header too, and `request` is its time. */
struct rules {
    uint64_t is_steady, has_timers, boot_ns, has_odd_period;
};

/* Only the owner writes a row, or the tracer while the owner is stopped.
 * Under `timers`, `calls` counts points, and `slept_ns` is the time that the owner has reached. */
struct row {
    uint64_t owner, request, calls, slept_ns;
};

/* Reveals a header that was read during a write. */
static inline uint64_t check_of(struct header it) {
    const uint64_t odd = 0x9e3779b97f4a7c15;
    return ((it.request * odd + it.start_ns) * odd + it.lease_end_ns) * odd;
}

static inline uint64_t file_check_of(struct header header, struct file_time time) {
    return (header.check + time.agreed_ns) * 0x9e3779b97f4a7c15;
}
