/* An image's entrypoint whose responses show what editions 4 and 5 let a program notice.
 *
 * It keeps its notes in /data/notes, so a response also shows the earlier starts and stops. */
#define _GNU_SOURCE
#include <dirent.h>
#include <errno.h>
#include <fcntl.h>
#include <grp.h>
#include <netinet/in.h>
#include <poll.h>
#include <signal.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/random.h>
#include <sys/stat.h>
#include <sys/wait.h>
#include <time.h>
#include <unistd.h>

__attribute__((weak)) int RAND_bytes(unsigned char *out, int count);

static int notes;

static long now(void) {
    struct timespec time;
    clock_gettime(CLOCK_REALTIME, &time);
    return time.tv_sec * 1000000 + time.tv_nsec / 1000;
}

/* Each size has its own stream, and no C library draws with this size. */
static void note_draws(const char *who) {
    unsigned long first[5], second[5], plain[5];
    RAND_bytes((void *)first, sizeof first);
    RAND_bytes((void *)second, sizeof second);
    getrandom(plain, sizeof plain, 0);
    dprintf(notes, "%s draws %016lx %016lx %016lx\n", who, *first, *second, *plain);
}

static void note_file(const char *path) {
    struct stat found;
    if (stat(path, &found)) return (void)dprintf(notes, "%s is missing\n", path);
    dprintf(notes, "%s %d:%d %o %ld.%09ld %lx\n", path, found.st_uid, found.st_gid, found.st_mode,
            found.st_mtim.tv_sec, found.st_mtim.tv_nsec, found.st_ino);
}

static void note_ids(const char *who) {
    dprintf(notes, "%s is process %d of %d in group %d, user %d:%d with %d groups\n", who, getpid(),
            getppid(), getpgrp(), getuid(), getgid(), getgroups(0, NULL));
    note_file("/data/shipped");
    note_file("/etc/key");
}

static void note_clock(void) {
    long start = now(), looped = start, reads = 0;
    for (int turn = 0; turn < 2000; turn++) looped = now(), poll(NULL, 0, 0);
    while (now() == looped) continue;
    while (now() == looped + 1) reads++;
    dprintf(notes, "the clock has %ld, then %ld, and gains after %ld reads\n", start, looped, reads);
}

static void note_listing(void) {
    DIR *folder = opendir("/data");
    for (struct dirent *entry; (entry = readdir(folder));) dprintf(notes, "%s ", entry->d_name);
    dprintf(notes, "are in /data\n");
    closedir(folder);
}

static void leave_root(void) {
    int changed = chown("/data/shipped", 5, 5);
    if (setgroups(2, (gid_t[]){9, 8}) || setgid(34) || setuid(33)) exit(1);
    dprintf(notes, "chown gives %d, and a return to root %d\n", changed, setuid(0) ? errno : 0);
    note_ids("a user");
    note_draws("a user");
}

static const char *role = "the entrypoint";

static void on_stop(int number) {
    usleep(50000);
    dprintf(notes, "%s stops at signal %d\n", role, number);
    _exit(0);
}

/* Returns once the child rests. */
static void start_child(const char *name, int is_daemon) {
    int ready[2];
    if (pipe(ready)) exit(1);
    if (!fork()) {
        role = name;
        if (is_daemon) setsid();
        note_ids(name);
        close(ready[1]);
        for (;;) pause();
    }
    close(ready[1]);
    read(ready[0], &(char){0}, 1);
}

static void start(void) {
    for (char **variable = environ; *variable; variable++) dprintf(notes, "%s\n", *variable);
    note_ids(role);
    note_clock();
    note_draws(role);
    if (!fork()) leave_root(), _exit(0);
    wait(NULL);
    signal(SIGTERM, on_stop);
    start_child("a daemon", 1);
    start_child("a worker", 0);
}

static void serve(int client) {
    static char text[1 << 16];
    if (read(client, text, 1) != 1) return;
    note_clock();
    note_draws("a request");
    note_listing();
    note_file("/data/inner/shipped");
    unlink("/data/inner/shipped");
    close(creat("/data/new.py", 0640));
    note_file("/data/new.py");
    write(client, text, pread(notes, text, sizeof text, 0));
}

int main(void) {
    notes = open("/data/notes", O_RDWR | O_CREAT | O_APPEND, 0644);
    start();
    int listener = socket(AF_INET, SOCK_STREAM, 0);
    struct sockaddr_in address = {AF_INET, htons(80)};
    if (bind(listener, (void *)&address, sizeof address) || listen(listener, 16)) return 1;
    for (;;) {
        int client = accept(listener, 0, 0);
        serve(client);
        close(client);
    }
}
