/* Gives system calls the manners of a C library: `errno`, cancellation, and `EFAULT`. */
#include "library.h"

IMPORT int pthread_setcanceltype(int type, int *before);

enum { BAD_ADDRESS = -14, CANCEL_AT_ONCE = 1, NO_SUCH_ACTION = -1 };

/* A compiler may call these two by itself. */
void *memcpy(void *to, const void *from, uint64_t bytes) {
    void *next = to;
    __asm__ volatile("rep movsb" : "+D"(next), "+S"(from), "+c"(bytes) : : "memory");
    return to;
}

void *memset(void *to, int value, uint64_t bytes) {
    void *next = to;
    __asm__ volatile("rep stosb" : "+D"(next), "+c"(bytes) : "a"(value) : "memory");
    return to;
}

/* Makes a call at which `pthread_cancel` ends the thread. `last` is the sixth argument. */
long cancellable_call(long number, long a, long b, long c, long d, long last) {
    int before = 0;
    if (pthread_setcanceltype) pthread_setcanceltype(CANCEL_AT_ONCE, &before);
    long result = call(number, a, b, c, d, 0, last);
    if (pthread_setcanceltype) pthread_setcanceltype(before, &before);
    return result;
}

/* Turns the kernel's result into that of a C library. */
long finish(long result) {
    if (result >= 0) return result;
    if (__errno_location) *__errno_location() = -result;
    return -1;
}

/* Whether the page with this address can be read. The kernel reads the mask before it refuses the
 * action. */
int is_readable(const void *at) {
    long word = (long)at & -8;
    return word && call(SIGPROCMASK, NO_SUCH_ACTION, word, 0, 8, 0, 0) != BAD_ADDRESS;
}

/* Copies between 8 bytes and a page, if the kernel can write both ends of the target. */
int write_out(void *to, const void *from, uint64_t bytes) {
    long first = (long)to, last = first + bytes - 8;
    if (!to || call(SIGPROCMASK, 0, 0, first, 8, 0, 0)) return 0;
    if (first / PAGE_BYTES != (last + 7) / PAGE_BYTES && call(SIGPROCMASK, 0, 0, last, 8, 0, 0)) return 0;
    memcpy(to, from, bytes);
    return 1;
}

/* FNV-1a, but never 0. */
uint64_t hash(const char *text) {
    uint64_t sum = 0xcbf29ce484222325;
    while (*text) sum = (sum ^ (uint8_t)*text++) * 0x100000001b3;
    return sum | 1;
}

/* Node calls `statx` through `syscall`. That has no frame, because other calls change the stack. */
__asm__(".pushsection .text\n"
        ".globl agreed_syscall; .hidden agreed_syscall\n"
        "agreed_syscall:\n"
        ".cfi_startproc\n"
        "mov %rdi, %rax; mov %rsi, %rdi; mov %rdx, %rsi; mov %rcx, %rdx; mov %r8, %rcx; mov %r9, %r8\n"
        "cmp $332, %eax; je agreed_statx\n"
        "mov %rcx, %r10; mov 8(%rsp), %r9; syscall\n"
        "cmp $-4095, %rax; jae 1f; ret\n"
        "1: mov %rax, %rdi; jmp finish\n"
        ".cfi_endproc\n"
        ".popsection");
