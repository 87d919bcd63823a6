/* Prints what the tracer answers from edition 1 on, and exits. A failed check ends it early. */
#define _GNU_SOURCE
#include <arpa/inet.h>
#include <assert.h>
#include <errno.h>
#include <fcntl.h>
#include <semaphore.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/resource.h>
#include <sys/stat.h>
#include <sys/timerfd.h>
#include <time.h>
#include <unistd.h>

static long now_ms(void) {
  struct timespec now;
  clock_gettime(CLOCK_REALTIME, &now);
  return now.tv_sec * 1000 + now.tv_nsec / 1000000;
}

static struct timespec at_ms(long ms) { return (struct timespec){ms / 1000, ms % 1000 * 1000000}; }

static void waits(void) {
  long start = now_ms(), ticks;
  struct timespec deadline = at_ms(start + 150);
  struct itimerspec setting = {{0, 0}, at_ms(start + 300)};
  sem_t never;
  sem_init(&never, 0, 0);
  assert(sem_timedwait(&never, &deadline) == -1 && now_ms() == start + 150);
  int timer = timerfd_create(CLOCK_REALTIME, 0);
  assert(timerfd_settime(timer, TFD_TIMER_ABSTIME, &setting, NULL) == 0);
  assert(read(timer, &ticks, 8) == 8 && now_ms() == start + 300);
}

/* Listens on a port, and connects to it. Returns the client's port as the listener sees it. */
static int call_own(in_addr_t host, int port, int seen) {
  struct sockaddr_in at = {AF_INET, htons(port), {htonl(host)}, {0}}, peer, again;
  socklen_t size = sizeof at;
  int server = socket(AF_INET, SOCK_STREAM, 0), client = socket(AF_INET, SOCK_STREAM, 0);
  assert(bind(server, &at, size) == 0 && listen(server, 9) == 0);
  assert(getsockname(server, &at, &size) == 0 && ntohs(at.sin_port) == seen);
  assert(at.sin_addr.s_addr == htonl(INADDR_LOOPBACK) && connect(client, &at, size) == 0);
  assert(getpeername(client, &at, &size) == 0 && ntohs(at.sin_port) == seen);
  assert(getpeername(accept(server, &peer, &size), &again, &size) == 0);
  assert(peer.sin_port == again.sin_port);
  return ntohs(peer.sin_port);
}

/* The machine has a server on this port, which is also named as the program's own. */
static void ports(int own) {
  struct sockaddr_in at = {AF_INET, htons(own), {htonl(INADDR_LOOPBACK)}, {0}};
  assert(connect(socket(AF_INET, SOCK_STREAM, 0), &at, sizeof at) && errno == ECONNREFUSED);
  call_own(INADDR_ANY, own, own);
  call_own(INADDR_LOOPBACK, 0, 40001);
  call_own(INADDR_ANY, 80, 80);
  assert(call_own(INADDR_LOOPBACK, 40000, 40000) == 39999);
  struct sockaddr_in6 both = {.sin6_family = AF_INET6, .sin6_port = htons(81)};
  int server = socket(AF_INET6, SOCK_STREAM, 0);
  if (server < 0) return;
  assert(bind(server, &both, sizeof both) == 0 && listen(server, 9) == 0);
  both.sin6_addr = in6addr_loopback;
  assert(connect(socket(AF_INET6, SOCK_STREAM, 0), &both, sizeof both) == 0);
}

static unsigned long inode(int file) {
  struct stat facts;
  assert(fstat(file, &facts) == 0);
  return facts.st_ino;
}

static void files(void) {
  int file = creat("a", 0644);
  unsigned long first = inode(file);
  assert(rename("a", "b") == 0 && inode(file) == first && inode(creat("a", 0644)) != first);
  assert(unlink("b") == 0 && inode(file) == first);
  if ((file = open(".", O_TMPFILE | O_RDWR, 0600)) >= 0) printf("%lu ", inode(file));
  for (int round = 0; round < 10; round++) {
    printf("%lu\n", inode(file = creat("brief", 0644)));
    assert(close(file) == 0 && unlink("brief") == 0);
  }
}

/* The tracer answers a plain path itself, and edits the kernel's answer for a link. */
static void stats(void) {
  struct stat direct, other;
  assert(mkdir("d", 0700) == 0 && write(creat("d/f", 0640), "abc", 3) == 3);
  const char *paths[] = {"d", "./d//f", realpath("d/f", NULL)};
  for (int at = 0; at < 3; at++) {
    assert(stat(paths[at], &direct) == 0 && symlink(paths[at], "l") == 0);
    assert(stat("l", &other) == 0 && memcmp(&direct, &other, sizeof other) == 0);
    assert(fstat(open("l", O_RDONLY), &other) == 0 && memcmp(&direct, &other, sizeof other) == 0);
    assert(lstat("l", &other) == 0 && S_ISLNK(other.st_mode) && unlink("l") == 0);
  }
  assert(stat("d/f/", &other) && stat("d/f/.", &other) && stat("d/f/../f", &other));
  assert(stat("", &other) && fstatat(open("d", O_RDONLY), "", &other, 0));
  struct rusage before, after;
  getrusage(RUSAGE_SELF, &before);
  for (int round = 0; round < 300; round++) stat(paths[round % 3], &other);
  getrusage(RUSAGE_SELF, &after);
  assert(after.ru_nvcsw - before.ru_nvcsw < 390);
  assert(chmod("d", 0600) == 0 && stat("d/f", &other) == access("d/f", F_OK));
  assert(chmod("d", 0700) == 0);
}

static void devices(void) {
  assert(fflush(stdout) == 0 && fcntl(open("/dev/urandom", O_RDONLY), F_SETFD, FD_CLOEXEC) == 0);
  for (int round = 0; round < 2; round++)
    assert(system("tr -dc a-z </dev/urandom | head -c 32; echo;"
                  "cat /dev/urandom | head -c 16 | base64;"
                  "cat /proc/sys/kernel/random/uuid;"
                  "read id </proc/sys/kernel/random/uuid && echo $id") == 0);
}

int main(int count, char **arguments) {
  assert(count == 2);
  waits(), files(), stats(), devices(), ports(atoi(arguments[1]));
}
