/* For each connection, uses files and ports in the way that its one byte names. Responds with a hash
 * of all that it saw, and with how often this thread had to wait. Its arguments are a seed, and the
 * version of IP. */
#define _GNU_SOURCE
#include <arpa/inet.h>
#include <assert.h>
#include <dlfcn.h>
#include <errno.h>
#include <fcntl.h>
#include <linux/filter.h>
#include <linux/seccomp.h>
#include <pthread.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/mman.h>
#include <sys/prctl.h>
#include <sys/resource.h>
#include <sys/stat.h>
#include <sys/syscall.h>
#include <sys/wait.h>
#include <unistd.h>

enum { AGREED_DEVICE = 0xff, HELD = 6, CHANGED = 13 };

/* Only the first paths are changed. */
static const char *PATHS[] = {
    "a", "b", "c.py", ".py", "d", "d/e", "d/f.py", "d/", "d/.", "d/../a", "link", "link/e", "link/",
    "/quorate/work/a", "//quorate/work/a", "/quorate/work/d", "/etc/os-release", "/usr", "/missing", ".", ""};

/* A child of `fork` continues these. */
static struct { unsigned long hash, random; } *shared;
static int held[HELD], listener;

static void see(unsigned long value) { shared->hash = (shared->hash ^ value) * 0x100000001b3 + 1; }

static int succeeds(long result) {
  see(result < 0 ? errno : 0);
  return result >= 0;
}

static unsigned below(unsigned bound) {
  shared->random = shared->random * 6364136223846793005 + 1442695040888963407;
  return (shared->random >> 33) % bound;
}

/* Python's sources keep their real time, which is no whole millisecond. */
static void see_time(long seconds, long nanoseconds) {
  see(nanoseconds % 1000000 ? 0 : seconds * 1000000000 + nanoseconds);
}

static void see_stat(long result, const struct stat *file) {
  if (!succeeds(result)) return;
  see(file->st_mode), see(file->st_dev == AGREED_DEVICE);
  if (file->st_dev != AGREED_DEVICE) return;
  see(file->st_ino), see(file->st_nlink), see(file->st_uid), see(file->st_gid), see(file->st_rdev);
  see(file->st_size), see(file->st_blksize), see(file->st_blocks);
  const struct timespec times[] = {file->st_atim, file->st_mtim, file->st_ctim};
  for (int at = 0; at < 3; at++) see_time(times[at].tv_sec, times[at].tv_nsec);
}

static void see_statx(long result, const struct statx *file) {
  if (!succeeds(result)) return;
  int is_own = file->stx_dev_major == 0 && file->stx_dev_minor == AGREED_DEVICE;
  see(file->stx_mode), see(is_own);
  if (!is_own) return;
  see(file->stx_mask), see(file->stx_ino), see(file->stx_nlink), see(file->stx_size), see(file->stx_blocks);
  const struct statx_timestamp times[] = {file->stx_atime, file->stx_btime, file->stx_ctime, file->stx_mtime};
  for (int at = 0; at < 4; at++) see_time(times[at].tv_sec, times[at].tv_nsec);
}

static void append(const char *path, unsigned bytes) {
  static const char zeros[5000];
  int file = open(path, O_WRONLY | O_CREAT | O_APPEND, 0644);
  if (succeeds(file)) see(write(file, zeros, bytes)), close(file);
}

static void step(void) {
  const char *one = PATHS[below(CHANGED)], *other = PATHS[below(CHANGED)];
  const char *any = PATHS[below(sizeof PATHS / sizeof *PATHS)];
  int *file = &held[below(HELD)], no_follow = below(2) ? AT_SYMLINK_NOFOLLOW : 0;
  struct timespec times[2] = {{0}, {7, below(4) * 500000}};
  struct stat narrow;
  struct statx wide;
  switch (below(28)) {
    case 0 ... 2: append(one, below(5000)); break;
    case 3 ... 5: succeeds(unlink(one)); break;
    case 6 ... 9: see_stat(stat(any, &narrow), &narrow); break;
    case 10 ... 12: see_stat(fstat(*file, &narrow), &narrow); break;
    case 13 ... 14: see_stat(lstat(any, &narrow), &narrow); break;
    case 15 ... 16: see_stat(fstatat(*file, one, &narrow, no_follow), &narrow); break;
    case 17: see_statx(statx(AT_FDCWD, any, no_follow, below(2) ? 0xfff : STATX_INO, &wide), &wide); break;
    case 18: see_statx(syscall(SYS_statx, AT_FDCWD, any, no_follow, 0xfff, &wide), &wide); break;
    case 19: see_statx(statx(*file, "", AT_EMPTY_PATH, 0xfff, &wide), &wide); break;
    case 20 ... 21: close(*file), succeeds(*file = open(one, O_RDONLY)); break;
    case 22: succeeds(rename(one, other)); break;
    case 23: succeeds(link(one, other)); break;
    case 24: succeeds(symlink(other, one)); break;
    case 25: succeeds(mkdir(one, 0755)); break;
    case 26: succeeds(rmdir(one)); break;
    default: succeeds(utimensat(AT_FDCWD, one, times, 0));
  }
}

static void *steps(void *unused) {
  for (int count = 0; count < 500; count++) step();
  return unused;
}

/* Looks at one file among many new ones, and at another only after a long time. Raw calls bypass the
 * library, so the new files push nothing out of its memory, and the last call shows the tracer's. */
static void new_files(void) {
  static int round;
  struct stat file;
  append("kept", 1), append("rare", 1);
  for (int count = 0; count < 10000; count++) {
    if (count % 100 == 0) see_stat(stat("kept", &file), &file);
    if (count == 0 && round == 0) see_stat(stat("rare", &file), &file);
    int journal = open("/dev/shm/journal", O_WRONLY | O_CREAT, 0644);
    see_stat(syscall(SYS_fstat, journal, &file), &file);
    close(journal), unlink("/dev/shm/journal");
  }
  if (++round < 11) return;
  see_stat(stat("rare", &file), &file);
  see_stat(syscall(SYS_stat, "kept", &file), &file);
}

static void see_address(long result, const struct sockaddr_in6 *address, socklen_t length) {
  int port = ntohs(address->sin6_port);
  assert(result >= 0 && (port == 39999 || port == 40000));
  for (socklen_t at = 0; at < length; at++) see(((const unsigned char *)address)[at]);
}

static void see_ports(int socket, int is_raw) {
  struct sockaddr_in6 address;
  socklen_t length = sizeof address;
  long result = is_raw ? syscall(SYS_getpeername, socket, &address, &length)
                       : getpeername(socket, (void *)&address, &length);
  see_address(result, &address, length);
  result = getsockname(socket, (void *)&address, &length);
  see_address(result, &address, length);
}

/* Repeats what a database does in each request, also through the C library's own symbols. */
static void steady(int socket) {
  int (*own_stat)(const char *, struct stat *) = dlsym(dlopen("libc.so.6", RTLD_NOW), "stat");
  struct stat file;
  struct statx wide;
  append("steady", 1);
  for (int count = 0; count < 200; count++) {
    int opened = open("steady", O_RDONLY);
    see_stat(fstat(opened, &file), &file), close(opened);
    see_stat(lstat("/quorate/work/steady", &file), &file);
    see_stat((own_stat ? own_stat : stat)("steady", &file), &file);
    see_statx(syscall(SYS_statx, AT_FDCWD, "steady", 0, 0xfff, &wide), &wide);
    succeeds(stat("missing", &file));
    see_ports(socket, 0);
  }
}

static void *accepts(void *unused) { return accept(listener, NULL, NULL), unused; }
static void *opens(void *path) { return open(path, O_RDONLY), path; }

static void cancel(void *(*wait)(void *), void *argument) {
  pthread_t thread;
  void *result;
  pthread_create(&thread, NULL, wait, argument);
  usleep(20000);
  pthread_cancel(thread), pthread_join(thread, &result);
  assert(result == PTHREAD_CANCELED);
}

static void errors(int socket) {
  char *page = mmap(NULL, 8192, PROT_READ | PROT_WRITE, MAP_PRIVATE | MAP_ANONYMOUS, -1, 0), *bad = page + 4096;
  struct sockaddr_in6 address = {0};
  socklen_t length = sizeof address, small = 4;
  struct stat file;
  mprotect(bad, 4096, PROT_NONE);
  memset(page, 'a', 4096);
  assert(stat(bad, &file) < 0 && errno == EFAULT);
  assert(stat("steady", (void *)bad) < 0 && errno == EFAULT);
  assert(open(bad - 2, O_RDONLY) < 0 && errno == EFAULT);
  assert(stat("steady", (void *)(bad - 16)) < 0 && errno == EFAULT);
  assert(getpeername(socket, (void *)&address, (void *)bad) < 0 && errno == EFAULT);
  assert(getsockname(socket, (void *)bad, &length) < 0 && errno == EFAULT);
  assert(fstat(AT_FDCWD, &file) < 0 && errno == EBADF);
  assert(syscall(SYS_close, -1) == -1 && errno == EBADF);
  succeeds(getpeername(socket, (void *)&address, &small)), see(small), see(address.sin6_port);
  for (int count = 0; count < 2; count++) {
    unsigned long drawn;
    assert(read(open("/dev/urandom", O_RDONLY), &drawn, 8) == 8);
    see(drawn);
  }
  mkfifo("pipe", 0600);
  cancel(accepts, NULL), cancel(opens, "pipe");
}

/* Forbids a call that only the library would make. */
static void confined(void) {
  struct sock_filter steps[] = {
      BPF_STMT(BPF_LD | BPF_W | BPF_ABS, 0), BPF_JUMP(BPF_JMP | BPF_JEQ | BPF_K, SYS_statx, 0, 1),
      BPF_STMT(BPF_RET | BPF_K, SECCOMP_RET_KILL), BPF_STMT(BPF_RET | BPF_K, SECCOMP_RET_ALLOW)};
  struct stat file;
  assert(!prctl(PR_SET_SECCOMP, SECCOMP_MODE_FILTER, &(struct sock_fprog){4, steps}));
  see_stat(stat("steady", &file), &file);
}

static long waits(void) {
  struct rusage usage;
  getrusage(RUSAGE_THREAD, &usage);
  return usage.ru_nvcsw;
}

static void serve(int socket, char request) {
  pthread_t thread;
  int status = 0;
  if (request == 'r') steps(NULL);
  if (request == 't') pthread_create(&thread, NULL, steps, NULL), pthread_join(thread, NULL);
  if (request == 'f' && !fork()) steps(NULL), _exit(0);
  if (request == 'c' && !fork()) see_ports(socket, 1), _exit(0);
  if (request == 'n') new_files();
  if (request == 's') steady(socket);
  if (request == 'k') confined();
  if (request == 'e') errors(socket);
  assert(wait(&status) < 0 || status == 0);
}

int main(int count, char **words) {
  assert(count == 3);
  shared = mmap(NULL, 4096, PROT_READ | PROT_WRITE, MAP_SHARED | MAP_ANONYMOUS, -1, 0);
  shared->random = atol(words[1]);
  memset(held, -1, sizeof held);
  struct sockaddr_in old = {AF_INET, htons(atoi(getenv("PORT"))), {htonl(INADDR_LOOPBACK)}, {0}};
  struct sockaddr_in6 address = {.sin6_family = AF_INET6, .sin6_port = old.sin_port};
  /* A machine may lack IPv6. */
  listener = *words[2] == '6' ? socket(AF_INET6, SOCK_STREAM, 0) : -1;
  if (listener >= 0) assert(!bind(listener, (void *)&address, sizeof address));
  else assert(!bind(listener = socket(AF_INET, SOCK_STREAM, 0), (void *)&old, sizeof old));
  listen(listener, 8);
  for (;;) {
    socklen_t length = sizeof address;
    int socket = accept(listener, (void *)&address, &length);
    char request;
    if (read(socket, &request, 1) == 1) {
      long before = waits();
      see_address(socket, &address, length);
      serve(socket, request);
      dprintf(socket, "%lx %ld", shared->hash, waits() - before);
    }
    close(socket);
  }
}
