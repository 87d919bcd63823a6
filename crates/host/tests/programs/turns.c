/* Prints the microseconds of the clock at the start, after an event loop, and after a spin. */
#include <poll.h>
#include <stdio.h>
#include <time.h>

static long now(void) {
    struct timespec time;
    clock_gettime(CLOCK_REALTIME, &time);
    return time.tv_nsec / 1000;
}

int main(void) {
    long start = now(), looped = start, reads = 0;
    for (int turn = 0; turn < 5000; turn++) looped = now(), poll(NULL, 0, 0);
    while (now() == looped) continue;
    while (now() == looped + 1) reads++;
    printf("%ld %ld %ld\n", start, looped, reads);
}
