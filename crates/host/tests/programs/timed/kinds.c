/* Waits in each way that has a timeout. The answer to any request is one line for each way, with
 * the milliseconds that have passed, and whatever else the call reports. */
#define _GNU_SOURCE
#include <errno.h>
#include <netinet/in.h>
#include <poll.h>
#include <pthread.h>
#include <semaphore.h>
#include <signal.h>
#include <stdint.h>
#include <stdio.h>
#include <stdlib.h>
#include <sys/epoll.h>
#include <sys/select.h>
#include <sys/time.h>
#include <sys/timerfd.h>
#include <time.h>
#include <unistd.h>

#define MS 1000000L
static FILE *out;
static long began;
static sem_t rung;
static int idle[2];

static long now(clockid_t clock) {
    struct timespec time;
    clock_gettime(clock, &time);
    return time.tv_sec * 1000 * MS + time.tv_nsec;
}

static struct timespec of_ns(long ns) { return (struct timespec){ns / (1000 * MS), ns % (1000 * MS)}; }

static void show(const char *name, long value) {
    fprintf(out, "%s %ld %ld\n", name, (now(CLOCK_MONOTONIC) - began) / MS, value);
    began = now(CLOCK_MONOTONIC);
}

static void ignore(int signal) { (void)signal; }
static void ring(union sigval value) { sem_post(value.sival_ptr); }

static void sleeps(void) {
    struct timespec length = of_ns(3 * MS), end = of_ns(now(CLOCK_MONOTONIC) + 7 * MS);
    show("nanosleep", nanosleep(&length, 0));
    show("absolute", clock_nanosleep(CLOCK_MONOTONIC, TIMER_ABSTIME, &end, 0));
    show("past", clock_nanosleep(CLOCK_MONOTONIC, TIMER_ABSTIME, &end, 0));
    show("short", usleep(20));
    end = of_ns(now(CLOCK_REALTIME) + 5 * MS);
    show("futex", sem_timedwait(&rung, &end) && errno == ETIMEDOUT);
}

static void descriptors(void) {
    struct pollfd source = {idle[0], POLLIN, 0};
    struct timeval length = {0, 6000};
    struct epoll_event event;
    fd_set set;
    char byte;
    show("poll", poll(&source, 1, 2));
    FD_ZERO(&set);
    FD_SET(idle[0], &set);
    show("select", select(FD_SETSIZE, &set, 0, 0, &length) + FD_ISSET(idle[0], &set) + length.tv_usec);
    show("epoll", epoll_wait(epoll_create1(0), &event, 1, 8));
    setsockopt(idle[0], SOL_SOCKET, SO_RCVTIMEO, &(struct timeval){0, 9000}, sizeof length);
    show("socket", read(idle[0], &byte, 1) < 0 && errno == EAGAIN);
}

static void timer_descriptor(void) {
    int timer = timerfd_create(CLOCK_MONOTONIC, TFD_CLOEXEC), next = dup(0);
    struct itimerspec setting = {of_ns(2 * MS), of_ns(3 * MS)};
    uint64_t turns = 0;
    timerfd_settime(timer, 0, &setting, 0);
    show("timerfd", read(timer, &turns, 8) == 8 && turns == 1 && next == timer + 1);
    usleep(7000);
    show("turns", read(timer, &turns, 8) == 8 ? (long)turns : -1);
    timerfd_gettime(timer, &setting);
    show("gettime", setting.it_value.tv_nsec / MS);
    close(timer);
}

static void signals(void) {
    struct timespec length = of_ns(10 * MS), rest;
    struct sigevent event = {.sigev_notify = SIGEV_THREAD, .sigev_value.sival_ptr = &rung};
    sigset_t none;
    timer_t timer;
    sigaction(SIGALRM, &(struct sigaction){.sa_handler = ignore}, 0);
    setitimer(ITIMER_REAL, &(struct itimerval){.it_value = {0, 4000}}, 0);
    show("interrupted", nanosleep(&length, &rest) ? rest.tv_nsec / MS : -1);
    signal(SIGALRM, SIG_IGN);
    setitimer(ITIMER_REAL, &(struct itimerval){.it_value = {0, 4000}}, 0);
    show("continued", poll(0, 0, 10));
    alarm(9);
    show("alarm", alarm(0));
    sigemptyset(&none);
    show("sigtimedwait", sigtimedwait(&none, 0, &length) < 0 && errno == EAGAIN);
    event.sigev_notify_function = ring;
    timer_create(CLOCK_MONOTONIC, &event, &timer);
    timer_settime(timer, 0, &(struct itimerspec){.it_value = of_ns(11 * MS)}, 0);
    show("timer", sem_wait(&rung));
}

int main(int count, char **arguments) {
    struct sockaddr_in address = {AF_INET, htons(atoi(arguments[count - 1])), {0}, {0}};
    int server = socket(AF_INET, SOCK_STREAM, 0), client;
    char request[4096];
    sleep(1);
    socketpair(AF_UNIX, SOCK_STREAM, 0, idle);
    sem_init(&rung, 0, 0);
    if (bind(server, (struct sockaddr *)&address, sizeof address) || listen(server, 8)) return 1;
    while (read(client = accept(server, 0, 0), request, sizeof request) <= 0) close(client);
    out = fdopen(client, "w");
    fputs("HTTP/1.0 200 OK\r\n\r\n", out);
    began = now(CLOCK_MONOTONIC);
    show("wall", now(CLOCK_REALTIME) / 1000 % 1000000);
    sleeps();
    descriptors();
    timer_descriptor();
    signals();
    /* While this thread has a socket with a timeout, each of its calls is a stop. */
    close(idle[0]);
    clockid_t spun = count > 2 ? CLOCK_MONOTONIC : CLOCK_REALTIME;
    for (long end = now(spun) + 2 * MS; now(spun) < end;) continue;
    show("spin", 0);
    fclose(out);
    pause();
}
