/* For each connection, reads the wall clock in the way that its one byte names. Responds with a
 * hash of the values, and with how often this thread had to wait. */
#define _GNU_SOURCE
#include <arpa/inet.h>
#include <assert.h>
#include <fcntl.h>
#include <pthread.h>
#include <sched.h>
#include <semaphore.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/resource.h>
#include <sys/syscall.h>
#include <sys/time.h>
#include <sys/timerfd.h>
#include <sys/wait.h>
#include <time.h>
#include <unistd.h>

enum { CLOCK_FILE = 999, HEADER_AT = 4096, ROWS_AT = 8192, ROWS = 1024 };

static __thread unsigned long hash;
static __thread struct timespec last;
static pthread_barrier_t all;

static void reads(long count, int has_raw) {
  const int clocks[] = {CLOCK_REALTIME, CLOCK_REALTIME_COARSE, CLOCK_TAI};
  for (long i = 0; i < count; i++) {
    struct timeval it = {0};
    if (has_raw && i % 7 == 0) syscall(SYS_clock_gettime, CLOCK_REALTIME, &last);
    else if (i % 5 == 3) gettimeofday(&it, NULL);
    else if (i % 5 == 4) it.tv_sec = time(NULL);
    else clock_gettime(clocks[i % 5], &last);
    hash = hash * 31 + last.tv_sec + last.tv_nsec + it.tv_sec + it.tv_usec;
  }
}

static void sleeps(void) {
  sem_t never;
  sem_init(&never, 0, 0);
  usleep(1000), reads(300, 0), usleep(100000), reads(300, 0);
  last.tv_nsec += 110000000;
  clock_nanosleep(CLOCK_REALTIME, TIMER_ABSTIME, &last, NULL), reads(300, 0);
  last.tv_nsec += 110000000;
  sem_timedwait(&never, &last);
}

/* Waits for a deadline 20 ms away in each of the three ways, and then checks the clock. */
static void deadlines(void) {
  sem_t never;
  sem_init(&never, 0, 0);
  int timer = timerfd_create(CLOCK_REALTIME, 0);
  for (int way = 0; way < 3; way++) {
    clock_gettime(CLOCK_REALTIME, &last);
    struct itimerspec end = {{0, 0}, {last.tv_sec, last.tv_nsec + 20000000}};
    for (long count; last.tv_nsec < end.it_value.tv_nsec; clock_gettime(CLOCK_REALTIME, &last)) {
      if (way == 0) sem_timedwait(&never, &end.it_value);
      if (way == 1) clock_nanosleep(CLOCK_REALTIME, TIMER_ABSTIME, &end.it_value, NULL);
      if (way == 2 && timerfd_settime(timer, TFD_TIMER_ABSTIME, &end, NULL) == 0)
        assert(read(timer, &count, 8) == 8);
    }
    assert(last.tv_sec == end.it_value.tv_sec && last.tv_nsec == end.it_value.tv_nsec);
  }
  close(timer);
}

static void *race(void *count) {
  reads(1, 0), pthread_barrier_wait(&all), reads((long)count, 0);
  return (void *)hash;
}

/* There are more threads than rows. */
static void threads(void) {
  enum { COUNT = ROWS + 4 };
  pthread_t ids[COUNT];
  pthread_barrier_init(&all, NULL, COUNT);
  for (long i = 0; i < COUNT; i++)
    assert(pthread_create(ids + i, NULL, race, (void *)(i % ROWS < 4 ? 700L : 1)) == 0);
  for (long i = 0; i < COUNT; i++) {
    void *result;
    pthread_join(ids[i], &result), hash = hash * 31 + (long)result;
  }
}

static void *execute(void *unused) {
  reads(100, 0), execl("./clocks", "clocks", "child", NULL);
  return unused;
}

static void child(char how, int client) {
  if (fork()) return (void)wait(NULL);
  pthread_t other;
  dup2(client, 1), reads(100, 0);
  if (how == 'c') dup2(0, CLOCK_FILE);
  if (how == 'o') pthread_create(&other, NULL, execute, NULL), pause();
  /* In the new namespace, one of these gets the id that the server has in its own. */
  if (how == 'n' && unshare(CLONE_NEWUSER | CLONE_NEWPID) == 0)
    for (int depth = 0; depth < 3 && fork() == 0; depth++) reads(100, 0);
  wait(NULL), execute(NULL);
}

/* Fills all rows with the largest numbers, for the current request. */
static void scribble(void) {
  unsigned long row[4] = {-1, 0, -1, -1};
  assert(ftruncate(CLOCK_FILE, 0) && fcntl(CLOCK_FILE, F_ADD_SEALS, F_SEAL_FUTURE_WRITE));
  assert(pread(CLOCK_FILE, row + 1, 8, HEADER_AT) == 8);
  for (int at = HEADER_AT; at < ROWS_AT + ROWS * 32; at += 32)
    assert(pwrite(CLOCK_FILE, row, 32, at) == 32);
  usleep(100000);
}

int main(int count, char **arguments) {
  reads(700, 0);
  if (count > 1) return printf("%s-%lx-", arguments[1], hash) < 0;
  deadlines();
  struct sockaddr_in at = {AF_INET, htons(40000), {htonl(INADDR_LOOPBACK)}, {0}};
  int server = socket(AF_INET, SOCK_STREAM, 0), client;
  assert(bind(server, &at, sizeof at) == 0 && listen(server, 9) == 0);
  for (char how; (client = accept(server, NULL, NULL)) >= 0; close(client)) {
    if (read(client, &how, 1) != 1) continue;
    struct rusage before, after;
    getrusage(RUSAGE_THREAD, &before);
    reads(300, how == 'r');
    if (how == 's') sleeps();
    if (how == 'd') deadlines();
    if (how == 't') threads();
    if (how == 'x') scribble();
    if (strchr("econ", how)) child(how, client);
    reads(how == 'p' ? 5000 : 700, 0);
    getrusage(RUSAGE_THREAD, &after);
    dprintf(client, "%lx %ld", hash, after.ru_nvcsw - before.ru_nvcsw);
    hash = 0;
  }
}
