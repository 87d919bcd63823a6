/* Lists a folder in small pieces, and prints the first check that fails. */
#define _GNU_SOURCE
#include <dirent.h>
#include <errno.h>
#include <fcntl.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/stat.h>
#include <sys/syscall.h>
#include <sys/wait.h>
#include <unistd.h>

#define CHECK(condition) \
    if (!(condition)) printf("line %d: %s\n", __LINE__, #condition), exit(0)

enum { FILES = 300, ENTRY_BYTES = 24 };

static struct dirent64 entry;

/* Returns the next name, or "". */
static const char *next(int folder) {
    return syscall(SYS_getdents64, folder, &entry, ENTRY_BYTES) == ENTRY_BYTES ? entry.d_name : "";
}

static int is_next(int folder, const char *name) { return !strcmp(next(folder), name); }

int main(void) {
    char name[8];
    CHECK(!mkdir("many", 0755) && !chdir("many"));
    for (int at = 0; at < FILES; at++) sprintf(name, "%03d", at * 7 % FILES), close(creat(name, 0644));
    int folder = open(".", O_RDONLY);
    CHECK(syscall(SYS_getdents64, folder, &entry, 8) < 0 && errno == EINVAL);
    CHECK(is_next(folder, ".") && is_next(folder, "..") && is_next(folder, "000"));
    CHECK(entry.d_type == DT_REG);
    long mark = entry.d_off;
    if (!fork()) _exit(!is_next(folder, "001"));
    wait(NULL);
    CHECK(is_next(dup(folder), "002") && lseek(folder, mark, SEEK_SET) == mark && is_next(folder, "001"));
    CHECK(!lseek(folder, 0, SEEK_SET) && is_next(folder, ".") && is_next(folder, ".."));
    for (int at = 0; at < FILES; at++) {
        sprintf(name, "%03d", at);
        CHECK(is_next(folder, name) && !unlink(name));
    }
    CHECK(!syscall(SYS_getdents64, folder, &entry, ENTRY_BYTES));
    CHECK(!lseek(folder, 0, SEEK_SET) && is_next(folder, ".") && is_next(folder, "..") && is_next(folder, ""));
    CHECK(syscall(SYS_getdents64, open(".", O_PATH), &entry, ENTRY_BYTES) < 0 && errno == EBADF);
    puts("sorted");
}
