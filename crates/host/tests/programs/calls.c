/* Prints what the tracer answers, and exits. A failed check ends it early. */
#define _GNU_SOURCE
#include <arpa/inet.h>
#include <assert.h>
#include <dirent.h>
#include <errno.h>
#include <fcntl.h>
#include <semaphore.h>
#include <signal.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/auxv.h>
#include <sys/random.h>
#include <sys/stat.h>
#include <sys/time.h>
#include <sys/wait.h>
#include <time.h>
#include <unistd.h>

static volatile sig_atomic_t caught;
static void catch_signal(int number) { caught = number; }

static long milliseconds(clockid_t clock) {
  struct timespec now;
  clock_gettime(clock, &now);
  return now.tv_sec * 1000 + now.tv_nsec / 1000000;
}

static void clocks(void) {
  struct timeval now;
  gettimeofday(&now, NULL);
  assert(time(NULL) == now.tv_sec);
  printf("time %ld\n", milliseconds(CLOCK_REALTIME));
  long start = milliseconds(CLOCK_MONOTONIC), end = milliseconds(CLOCK_REALTIME) + 100;
  struct timespec deadline = {end / 1000, end % 1000 * 1000000};
  sem_t never;
  sem_init(&never, 0, 0);
  assert(sem_timedwait(&never, &deadline) == -1 && errno == ETIMEDOUT);
  assert(clock_nanosleep(CLOCK_REALTIME, TIMER_ABSTIME, &deadline, NULL) == 0);
  assert(milliseconds(CLOCK_MONOTONIC) - start >= 199 && deadline.tv_sec == end / 1000);
  assert(milliseconds(CLOCK_REALTIME) == end);
}

static void randomness(void) {
  unsigned long drawn[2];
  assert(getrandom(drawn, 8, 0) == 8);
  assert(close(open("/dev/random", O_RDONLY)) == 0);
  assert(read(open("/dev/urandom", O_RDONLY), drawn + 1, 8) == 8 && drawn[0] != drawn[1]);
  printf("random %lx %lx %lx\n", drawn[0], drawn[1], *(unsigned long *)getauxval(AT_RANDOM));
  dup2(open("/dev/zero", O_RDONLY), 1000);
  assert(read(1000, drawn, 8) == 8 && drawn[0] == 0);
}

static void signals(void) {
  signal(SIGRTMIN + 2, catch_signal);
  assert(raise(SIGRTMIN + 2) == 0 && caught == SIGRTMIN + 2);
  int status, child = fork();
  if (child == 0) _exit(raise(SIGSTOP) + 7);
  assert(waitpid(child, &status, WUNTRACED) == child && WIFSTOPPED(status));
  usleep(50000);
  assert(waitpid(child, &status, WNOHANG) == 0 && kill(child, SIGCONT) == 0);
  assert(waitpid(child, &status, 0) == child && WEXITSTATUS(status) == 7);
}

static void port(void) {
  /* 127.0.0.1:40000, in a read-only page. */
  static const struct sockaddr_in wanted = {AF_INET, 0x409c, {0x0100007f}, {0}};
  struct sockaddr_in got;
  socklen_t length = sizeof got;
  int server = socket(AF_INET, SOCK_STREAM, 0);
  assert(bind(server, &wanted, length) == 0 && getsockname(server, &got, &length) == 0);
  printf("port %s %d\n", getenv("PORT"), ntohs(got.sin_port));
}

static void files(void) {
  struct stat opened, linked;
  struct statx named;
  assert(fstat(creat("m", 0644), &opened) == 0 && symlink(realpath("m", NULL), "z") == 0);
  assert(statx(AT_FDCWD, "z", 0, STATX_ALL, &named) == 0 && named.stx_ino == opened.st_ino);
  assert(link("m", "a") == 0 && stat("../work/a", &linked) == 0 && linked.st_ino == opened.st_ino);
  printf("file %lu %ld %u", opened.st_ino, opened.st_ctime, named.stx_mtime.tv_nsec);
  DIR *folder = opendir(".");
  for (struct dirent *entry; (entry = readdir(folder));) printf(" %s", entry->d_name);
}

int main(void) {
  char host[64];
  clocks(), randomness(), signals(), port(), files();
  gethostname(host, sizeof host);
  printf("\nplace %s %s %d\n", host, getcwd(NULL, 0), getpid());
  printf("stack %p\n", (void *)host);
}
