/* Finds the clock file, and makes glibc's own functions lead to this library.
 *
 * PHP loads its extensions with `RTLD_DEEPBIND`, so its SQLite never sees a preloaded symbol.
 * With a newer glibc, nothing here may allocate memory: the first allocation draws from the agreed
 * random bytes. */
#include "library.h"

struct symbol {
    uint64_t kind, address, bytes;
};

IMPORT int dladdr1(const void *address, struct place *place, const struct symbol **symbol, int request);

enum { VDSO_ENTRY = 33, CLOCK_DESCRIPTOR = 999, GET_SEALS = 1034, CLOCK_SEALS = 7, WITH_SYMBOL = 1 };
enum { JUMP_BYTES = 12, CODE = 5, WRITABLE_CODE = 7 };

const char *clock_file;

/* Changes a function only if it lies in glibc, and is long enough. A failure costs only speed. */
static void redirect(const char *name, void *ours) {
    uint8_t *theirs = dlsym(NEXT_LIBRARY, name);
    struct place place;
    const struct symbol *symbol;
    if (!theirs || !is_in_libc(theirs) || !dladdr1(theirs, &place, &symbol, WITH_SYMBOL)) return;
    if (!symbol || place.address != theirs || symbol->bytes < JUMP_BYTES) return;
    long page = (long)theirs & -PAGE_BYTES, length = (long)theirs + JUMP_BYTES - page;
    if (call(MPROTECT, page, length, WRITABLE_CODE, 0, 0, 0)) return;
    /* mov rax, ours; jmp rax */
    theirs[0] = 0x48, theirs[1] = 0xb8, theirs[10] = 0xff, theirs[11] = 0xe0;
    for (int at = 0; at < 8; at++) theirs[2 + at] = (uint64_t)ours >> 8 * at;
    call(MPROTECT, page, length, CODE, 0, 0, 0);
}

__attribute__((constructor)) static void start(void) {
    if (!getauxval || !__errno_location) return;
    int error = *__errno_location(), can_search = dlsym && dladdr;
    if (can_search) find_next_functions();
    /* Without the tracer, the vDSO is the kernel's. */
    if (call(FCNTL, CLOCK_DESCRIPTOR, GET_SEALS, 0, 0, 0, 0) == CLOCK_SEALS) {
        clock_file = (const char *)getauxval(VDSO_ENTRY);
    }
    if (is_on() && notes()->has_container) map_changes();
    /* Another thread could be running the code that changes. */
    int is_alone = &__libc_single_threaded && __libc_single_threaded;
    if (is_on() && is_alone && can_search && dladdr1) {
        redirect("stat", agreed_stat);
        redirect("lstat", agreed_lstat);
        redirect("fstat", agreed_fstat);
        redirect("fstatat", agreed_fstatat);
        redirect("statx", agreed_statx);
        redirect("open", agreed_open);
        redirect("openat", agreed_openat);
        if (notes()->has_container) redirect("access", agreed_access);
    }
    *__errno_location() = error;
}
