/* Prints the owners, modes, numbers, times and listings that an image's files have. */
#define _GNU_SOURCE
#include <dirent.h>
#include <fcntl.h>
#include <stdio.h>
#include <sys/stat.h>
#include <unistd.h>

static void show(const char *folder) {
    DIR *listing = opendir(folder);
    struct stat file;
    for (struct dirent *entry; (entry = readdir(listing));) {
        if (entry->d_name[1] == '.' || fstatat(dirfd(listing), entry->d_name, &file, 0)) continue;
        printf("%s/%s %u:%u %o %lx %ld.%09ld\n", folder, entry->d_name, file.st_uid, file.st_gid,
               file.st_mode, file.st_ino, file.st_mtim.tv_sec, file.st_mtim.tv_nsec);
    }
}

static void change(const char *folder) {
    struct timespec times[] = {{5, 0}, {1600000000, 123456789}};
    if (chdir(folder) || close(creat("new", 0640)) || link("new", "other") || chown("new", 5, 6) ||
        utimensat(AT_FDCWD, "new", times, 0) || rename("tool", "moved")) {
        perror(folder);
    }
}

int main(void) {
    const char *folders[] = {"/srv", "/data/srv"};
    for (int at = 0; at < 2; at++) show(folders[at]), change(folders[at]), show(folders[at]);
    if (setgid(9) || setuid(9)) return 1;
    for (int at = 0; at < 2; at++) show(folders[at]);
    printf("a user opens a closed file: %d\n", open("/srv/new", O_RDWR) >= 0);
}
