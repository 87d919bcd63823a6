/* Checks a container from inside. It starts as root, and prints the first check that fails. The
 * library repeats an answer from the second call on, so each question is asked three times. */
#define _GNU_SOURCE
#include <dirent.h>
#include <errno.h>
#include <fcntl.h>
#include <netinet/in.h>
#include <pthread.h>
#include <signal.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/auxv.h>
#include <sys/mman.h>
#include <sys/prctl.h>
#include <sys/stat.h>
#include <sys/syscall.h>
#include <sys/wait.h>
#include <unistd.h>

#define CHECK(condition) \
    if (!(condition)) printf("line %d: %s (errno %d)\n", __LINE__, #condition, errno), exit(1)

static struct stat about(const char *path) {
    struct stat found[3];
    CHECK(!stat(path, &found[0]) && !stat(path, &found[1]) && !syscall(SYS_stat, path, &found[2]));
    CHECK(!memcmp(&found[0], &found[1], sizeof *found) && !memcmp(&found[0], &found[2], sizeof *found));
    return found[0];
}

static int has(const char *path, unsigned user, unsigned group, unsigned mode) {
    struct stat found = about(path);
    return found.st_uid == user && found.st_gid == group && (found.st_mode & 07777) == mode;
}

static int can_read(const char *path) {
    int count = 0;
    for (int turn = 0; turn < 3; turn++) count += !close(open(path, O_RDONLY));
    CHECK(count % 3 == 0);
    for (int turn = 0; turn < 3 && getuid() == geteuid(); turn++) CHECK(!access(path, R_OK) == !!count);
    return count;
}

static int succeeds(void (*work)(void)) {
    int status;
    if (!fork()) work(), exit(0);
    return wait(&status) > 0 && !status;
}

static ino_t listed_number(const char *name) {
    DIR *listing = opendir(".");
    for (struct dirent *entry; (entry = readdir(listing));) {
        if (!strcmp(entry->d_name, name)) return entry->d_ino;
    }
    return 0;
}

static void check_folder(const char *folder) {
    struct stat open_file;
    CHECK(!chdir(folder));
    int file = open("own", O_CREAT | O_RDWR, 04750);
    CHECK(has("own", 0, 0, 04750) && !chown("own", 5, 6) && has("own", 5, 6, 0750));
    CHECK(!link("own", "twin") && !rename("own", "moved") && has("twin", 5, 6, 0750));
    ino_t number = about("twin").st_ino;
    CHECK(about("moved").st_ino == number && listed_number("moved") == number);

    struct timespec times[] = {{5, 6}, {1600000000, 123456789}};
    usleep(20000);
    CHECK(!futimens(file, times) && about("twin").st_mtim.tv_nsec == 123456789);
    CHECK(about("twin").st_atime == 5 && write(file, "a", 1) == 1 && about("twin").st_mtime > 1600000000);
    CHECK(!futimens(file, times) && mmap(0, 1, PROT_WRITE, MAP_SHARED, file, 0) != MAP_FAILED);
    CHECK(about("twin").st_mtime > 1600000000);

    /* The rows of these files go, but not that of one which is still open. */
    CHECK(!unlink("moved") && !unlink("twin"));
    for (int turn = 0; turn < 2500; turn++) CHECK(!close(creat("twin", 0600)) && !unlink("twin"));
    CHECK(!close(creat("twin", 0600)) && has("twin", 0, 0, 0600) && about("twin").st_ino != number);
    CHECK(!fstat(file, &open_file) && open_file.st_ino == number && open_file.st_uid == 5);
}

static void check_image(void) {
    ino_t number = about("/etc/key").st_ino, of_folder = about("/etc").st_ino;
    CHECK(has("/data", 70, 71, 0755) && has("/tmp", 0, 0, 01777) && has("/bin/raise", 0, 0, 04755));
    CHECK(about("/etc/twin").st_ino == number && !chown("/etc/key", 0, 9) && !chmod("/etc/key", 0660));
    CHECK(!rename("/etc/key", "/etc/moved") && has("/etc/moved", 0, 9, 0660));
    CHECK(about("/etc/moved").st_ino == number && about("/etc").st_ino == of_folder);
}

static void close_folder(void) { CHECK(!seteuid(0) && !chmod("/tmp/outer", 0700)); }
static void close_file(void) { CHECK(!seteuid(0) && !chmod("/tmp/plain", 0600)); }

/* Another process changes what this one may have remembered. */
static void check_user(void) {
    CHECK(!mkdir("/tmp/outer", 0755) && !close(creat("/tmp/outer/file", 0644)));
    CHECK(!close(creat("/tmp/plain", 0644)) && !symlink("/tmp/outer/file", "/tmp/link") && can_read("/etc/moved"));
    CHECK(!setresuid(7, 7, 0) && !can_read("/etc/moved"));
    CHECK(can_read("/tmp/link") && can_read("/tmp/plain") && can_read("/etc/resolv.conf"));
    CHECK(succeeds(close_file) && !can_read("/tmp/plain") && can_read("/tmp/link"));
    CHECK(succeeds(close_folder) && !can_read("/tmp/link") && !can_read("/proc/self/root/tmp/outer/file"));
    CHECK(creat("/etc/new", 0644) < 0 && errno == EACCES && unlink("/tmp/plain") && errno == EPERM);
    CHECK(chroot("/tmp") && errno == EPERM && chown("/tmp/plain", 7, 7) && errno == EPERM);
}

static void *drop_in_thread(void *unused) {
    CHECK(!syscall(SYS_setresuid, 7, 7, 7) && !can_read("/tmp/plain"));
    return unused;
}

static void check_threads(void) {
    pthread_t thread;
    CHECK(can_read("/tmp/plain") && !pthread_create(&thread, 0, drop_in_thread, 0));
    CHECK(!pthread_join(thread, 0) && !geteuid() && can_read("/tmp/plain"));
}

static void rise(void) { CHECK(!setuid(7) && execl("/bin/raise", "raise", "0", NULL)); exit(1); }

static void stay(void) {
    CHECK(!prctl(PR_SET_NO_NEW_PRIVS, 1, 0, 0, 0) && !setuid(7) && execl("/bin/raise", "raise", "7", NULL));
    exit(1);
}

static void confine(void) {
    CHECK(!chroot("/tmp") && has("/../plain", 0, 0, 0600) && !setuid(7) && !can_read("/plain"));
}

static const char *try_unchecked(const char *path) {
    return syscall(SYS_openat, 0x71756f72L << 32, path, O_RDONLY) < 0 ? "closed" : "open";
}

static void stop(int number) { _exit(0); }

static void serve_in_jail(void) {
    struct sockaddr_in address = {AF_INET, htons(80)};
    int listener = socket(AF_INET, SOCK_STREAM, 0);
    signal(SIGTERM, stop);
    CHECK(!chroot("/data") && !bind(listener, (void *)&address, sizeof address) && !listen(listener, 9));
    for (;;) close(accept(listener, 0, 0));
}

/* Neither worker may be refused because the other has only just created the file. */
static void check_race(void) {
    char name[32];
    CHECK(!setuid(7));
    int status, other = fork();
    for (int turn = 0; turn < 500; turn++) {
        sprintf(name, "/tmp/race-%d", turn);
        CHECK(!close(open(name, O_CREAT | O_WRONLY, 0644)));
    }
    CHECK(!other || (wait(&status) > 0 && !status));
}

int main(int count, char **words) {
    if (count > 1 && !strcmp(words[1], "jailed")) serve_in_jail();
    if (count > 1 && !strcmp(words[1], "unchecked")) {
        return printf("<%s %s>\n", try_unchecked("/etc/key"), try_unchecked("/etc/passwd")), 0;
    }
    if (count > 1) {
        CHECK(getuid() == 7 && geteuid() == (unsigned)atoi(words[1]) && getauxval(AT_SECURE) == !geteuid());
        return 0;
    }
    const char *folders[] = {"/data", "/tmp", "/dev/shm"};
    for (int at = 0; at < 3; at++) check_folder(folders[at]);
    check_image();
    CHECK(succeeds(check_user) && succeeds(check_threads) && succeeds(rise) && succeeds(stay));
    CHECK(succeeds(confine) && succeeds(check_race));
}
