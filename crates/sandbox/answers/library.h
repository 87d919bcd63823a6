/* A preloaded library that spares a traced program most of its stops.
 *
 * It makes the real call with a mark that the tracer's filter lets pass, and then applies what the
 * tracer said about that file or port before. In any doubt it makes the plain call, and the tracer
 * answers. So a process gets the same values with and without it.
 *
 * It needs no particular C library, and no headers of the kernel. All of its imports are weak,
 * because a message of the loader could enter a response. Its functions return a `long`, of which
 * most callers read only the lower half. */
#include "../vdso/page.h"

#define IMPORT __attribute__((weak, visibility("default")))

/* The kernel ignores the upper half of a descriptor. `src/program/tracer/library.rs` has the same
 * marks. The first call does not stop. The second stops, and asks for a `struct receipt`. */
#define DIRECT(descriptor) (0x71756f72L << 32 | (uint32_t)(descriptor))
#define ASKING(descriptor) (0x71756f3fL << 32 | (uint32_t)(descriptor))

enum { PAGE_BYTES = 4096, CURRENT_FOLDER = -100 };

/* The system calls of x86-64. */
enum {
    CLOSE = 3, MMAP = 9, MPROTECT = 10, SIGPROCMASK = 14, ACCESS = 21, GETPID = 39, GETSOCKNAME = 51,
    GETPEERNAME = 52, GETSOCKOPT = 55, FCNTL = 72, READLINK = 89, CLOCK_GETTIME = 228, OPENAT = 257,
    FSTATAT = 262, FACCESSAT = 269, ACCEPT4 = 288, STATX = 332
};

/* The `Dl_info` of glibc and musl. */
struct place {
    const char *file;
    void *base;
    const char *name;
    void *address;
};

#define NEXT_LIBRARY ((void *)-1)

IMPORT int *__errno_location(void);
IMPORT unsigned long getauxval(unsigned long entry);
IMPORT void *dlsym(void *library, const char *name);
IMPORT int dladdr(const void *address, struct place *place);

/* Only glibc has this, from its version 2.32 on. */
IMPORT extern char __libc_single_threaded;

/* The clock file, or null if this process has none. */
extern const char *clock_file;

static inline const volatile struct notes *notes(void) { return (const void *)(clock_file + NOTES_AT); }

/* A program's own seccomp filter may forbid our further calls, so the tracer then switches us off. */
static inline int is_on(void) { return clock_file && !notes()->is_off; }

/* Returns the result, or the negated error number. */
static inline long call(long number, long a, long b, long c, long d, long e, long f) {
    register long r10 __asm__("r10") = d, r8 __asm__("r8") = e, r9 __asm__("r9") = f;
    __asm__ volatile("syscall"
                     : "+a"(number)
                     : "D"(a), "S"(b), "d"(c), "r"(r10), "r"(r8), "r"(r9)
                     : "rcx", "r11", "memory");
    return number;
}

/* calls.c */
long cancellable_call(long number, long a, long b, long c, long d, long last);
void *memset(void *to, int value, uint64_t bytes);
long finish(long result);
int is_readable(const void *at);
int write_out(void *to, const void *from, uint64_t bytes);
uint64_t hash(const char *text);

/* exports.c */
int is_in_libc(const void *function);
void find_next_functions(void);

/* rows.c */
void map_changes(void);
long open_by_row(int folder, const char *path, int flags, int mode);
long agreed_access(const char *path, int wanted);

/* files.c and opens.c */
long agreed_stat(const char *path, void *out);
long agreed_lstat(const char *path, void *out);
long agreed_fstat(int file, void *out);
long agreed_fstatat(int folder, const char *path, void *out, int flags);
long agreed_statx(int folder, const char *path, int flags, int mask, void *out);
long agreed_open(const char *path, int flags, int mode);
long agreed_openat(int folder, const char *path, int flags, int mode);
