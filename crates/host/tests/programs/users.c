/* Checks an image's users from inside. It starts as root, and prints the first check that fails. */
#define _GNU_SOURCE
#include <errno.h>
#include <fcntl.h>
#include <grp.h>
#include <linux/capability.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/auxv.h>
#include <sys/prctl.h>
#include <sys/resource.h>
#include <sys/socket.h>
#include <sys/stat.h>
#include <sys/syscall.h>
#include <sys/un.h>
#include <sys/wait.h>
#include <sys/xattr.h>
#include <unistd.h>

#define CHECK(condition) \
    if (!(condition)) printf("line %d: %s (errno %d)\n", __LINE__, #condition, errno), exit(1)

static const struct sockaddr_un address = {AF_UNIX, "/tmp/socket"};

/* The library answers the second call, and the tracer the last two. */
static int has_owner(const char *path, unsigned user, unsigned group) {
    struct stat found[3];
    struct statx wide;
    if (stat(path, &found[0]) || stat(path, &found[1]) || syscall(SYS_stat, path, &found[2])) return 0;
    for (int at = 0; at < 3; at++) {
        if (found[at].st_uid != user || found[at].st_gid != group) return 0;
    }
    if (statx(AT_FDCWD, path, 0, STATX_BASIC_STATS, &wide) || wide.stx_mode != found[0].st_mode) return 0;
    return wide.stx_uid == user && wide.stx_gid == group;
}

static void check_root(void) {
    CHECK(!getuid() && !geteuid() && !getgid() && !getauxval(AT_EUID));
    CHECK(!close(creat("/data/new", 0444)) && !close(open("/data/new", O_WRONLY)));
    CHECK(has_owner("/data/new", 70, 71) && has_owner("/bin/sh", 0, 0) && has_owner("/dev/null", 0, 0));
    CHECK(!chown("/data/new", 5, 5) && has_owner("/data/new", 70, 71));
    CHECK(!mkdir("/data/of-root/a", 0700) && !rename("/data/new", "/data/of-root/a/new"));
    CHECK(has_owner("/data/of-root/a", 0, 0) && has_owner("/data/of-root/a/new", 70, 71));
    CHECK(!setxattr("/bin/sh", "security.capability", "", 0, 0));
    CHECK(setxattr("/data", "user.a", "", 0, 0) && errno == EOPNOTSUPP);
    struct stat device;
    CHECK(!utimensat(AT_FDCWD, "/dev/null", NULL, 0) && !futimens(0, NULL) && !chmod("/dev/null", 0676));
    CHECK(!stat("/dev/null", &device) && (device.st_mode & 0777) == 0666);
    CHECK(chmod("/missing", 0644) && errno == ENOENT);
    struct rlimit limit = {1 << 20, 1 << 20};
    CHECK(!setrlimit(RLIMIT_NOFILE, &limit) && limit.rlim_max == 1 << 20);
    CHECK(!getrlimit(RLIMIT_NOFILE, &limit) && limit.rlim_cur == 16384);
    struct __user_cap_header_struct header = {_LINUX_CAPABILITY_VERSION_3};
    struct __user_cap_data_struct sets[2] = {{-1, -1, -1}};
    CHECK(!syscall(SYS_capset, &header, sets) && !syscall(SYS_capget, &header, sets));
    CHECK(sets[0].permitted == 2 && !sets[1].permitted);
    /* The kernel itself grants only one. */
    char status[4096] = {0};
    CHECK(read(open("/proc/self/status", O_RDONLY), status, sizeof status - 1) > 0);
    CHECK(strstr(status, "CapPrm:\t0000000000000002\n"));
}

/* Leaves root in the order of `setpriv`. */
static void become_user(void) {
    CHECK(has_owner("/data/of-root", 0, 0));
    CHECK(!prctl(PR_SET_KEEPCAPS, 1) && !setresuid(33, 33, 33) && !setresgid(34, 34, 34));
    CHECK(!setgroups(2, (gid_t[]){9, 8}) && has_owner("/data/of-root", 33, 34));
    execl("/bin/users", "users", "again", NULL);
}

static void check_user(void) {
    gid_t groups[4];
    CHECK(getuid() == 33 && getegid() == 34 && getauxval(AT_UID) == 33 && getauxval(AT_EGID) == 34);
    CHECK(getgroups(4, groups) == 2 && groups[0] == 8 && groups[1] == 9);
    CHECK(setuid(0) && errno == EPERM && setgroups(0, NULL) && errno == EPERM);
    CHECK(has_owner("/data", 33, 34) && has_owner("/bin/sh", 33, 34) && has_owner("/proc/self", 33, 34));
    CHECK(has_owner("/etc/key", 0, 72));
    CHECK(!connect(socket(AF_UNIX, SOCK_STREAM, 0), (void *)&address, sizeof address));
}

int main(int count, char **words) {
    if (count > 1) return check_user(), 0;
    check_root();
    int listener = socket(AF_UNIX, SOCK_STREAM, 0), status;
    CHECK(!bind(listener, (void *)&address, sizeof address) && !listen(listener, 1));
    if (!fork()) become_user();
    CHECK(wait(&status) > 0 && !status);
    struct ucred peer;
    socklen_t length = sizeof peer;
    CHECK(!getsockopt(accept(listener, 0, 0), SOL_SOCKET, SO_PEERCRED, &peer, &length));
    CHECK(peer.uid == 33 && peer.gid == 34 && !geteuid() && has_owner("/data/of-root", 0, 0));
}
