/* Takes the place of an image's process 1 once that has ended during a stop. The kernel would
 * otherwise kill all other processes before they have saved. See `src/program/tracer/first.rs`. */

/* The system calls of x86-64. */
enum { WAIT4 = 61, EXIT_GROUP = 231, CLOSE_RANGE = 436 };
enum { ANY = -1, ALL_KINDS = 0x40000000, NO_CHILD = -10 };

static long call(long number, long first, long second, long third) {
    register long fourth __asm__("r10") = 0;
    __asm__ volatile("syscall"
                     : "+a"(number)
                     : "D"(first), "S"(second), "d"(third), "r"(fourth)
                     : "rcx", "r11", "memory");
    return number;
}

void _start(void) {
    /* A database waits until its clients have closed their sockets. */
    call(CLOSE_RANGE, 0, ~0u, 0);
    while (call(WAIT4, ANY, 0, ALL_KINDS) != NO_CHILD) continue;
    call(EXIT_GROUP, 0, 0, 0);
}
