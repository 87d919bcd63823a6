/* Offers this library's functions under the C library's names.
 *
 * They would hide a wrapper that was loaded later, such as fakeroot's. So a name leads to its next
 * definition if that is not the C library's, and also while this library is off. */
#include "library.h"

IMPORT char *dlerror(void);

struct export {
    void *ours, *next;
    const char *name;
};

#define WITH_64(EACH, name, ours) EACH(name, ours) EACH(name##64, ours)

#define NAMES(EACH) \
    WITH_64(EACH, stat, agreed_stat) WITH_64(EACH, lstat, agreed_lstat) \
    WITH_64(EACH, fstat, agreed_fstat) WITH_64(EACH, fstatat, agreed_fstatat) \
    WITH_64(EACH, __xstat, old_stat) WITH_64(EACH, __lxstat, old_lstat) \
    WITH_64(EACH, __fxstat, old_fstat) WITH_64(EACH, __fxstatat, old_fstatat) \
    WITH_64(EACH, open, agreed_open) WITH_64(EACH, openat, agreed_openat) \
    EACH(accept, agreed_accept) EACH(accept4, agreed_accept4) EACH(syscall, agreed_syscall) \
    EACH(getsockname, agreed_getsockname) EACH(getpeername, agreed_getpeername) \
    EACH(access, agreed_access)

/* Each name jumps to `choose` with its `struct export` in r11, which no call preserves. */
#define DEFINE(name, ours) \
    extern char code_of_##name[] __asm__(#ours) __attribute__((visibility("hidden"))); \
    __attribute__((used)) static struct export export_##name = {code_of_##name, 0, #name}; \
    __asm__(".pushsection .text; .globl " #name "; .type " #name ", @function\n" \
            #name ": lea export_" #name "(%rip), %r11; jmp choose; .popsection");

#define LIST(name, ours) &export_##name,

NAMES(DEFINE)

static struct export *const exports[] = {NAMES(LIST)};

_Static_assert(NOTES_AT + __builtin_offsetof(struct notes, is_off) == 4184, "`choose` has this offset");

__asm__(".pushsection .text\n"
        "choose: cmpq $0, 8(%r11); je 1f\n"
        "mov clock_file(%rip), %r10; test %r10, %r10; je 2f\n"
        "cmpq $0, 4184(%r10); jne 2f\n"
        "1: jmp *(%r11)\n"
        "2: jmp *8(%r11)\n"
        ".popsection");

/* Otherwise gcc's AddressSanitizer refuses to run behind a preloaded library. */
__attribute__((visibility("default"))) const char *__asan_default_options(void) {
    return "verify_asan_link_order=0";
}

int is_in_libc(const void *function) {
    struct place theirs, libc;
    return dladdr(function, &theirs) && dladdr(getauxval, &libc) && theirs.base == libc.base;
}

void find_next_functions(void) {
    for (unsigned at = 0; at < sizeof exports / sizeof *exports; at++) {
        struct export *export = exports[at];
        /* A newer glibc hides its old names, and would allocate an error. */
        if (*export->name == '_' && &__libc_single_threaded) continue;
        export->next = dlsym(NEXT_LIBRARY, export->name);
        if (!export->next && dlerror) dlerror();
        if (export->next && !is_in_libc(export->next)) export->ours = export->next;
    }
}
