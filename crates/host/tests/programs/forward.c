/* Starts a command, forwards its first SIGWINCH as SIGTERM, and exits at once. As tini does, it
 * blocks the signals and waits for them. It fails on any other. */
#include <signal.h>
#include <sys/prctl.h>
#include <unistd.h>

int main(int count, char **words) {
    sigset_t signals;
    sigemptyset(&signals), sigaddset(&signals, SIGTERM), sigaddset(&signals, SIGWINCH);
    int child = fork();
    if (!child) execvp(words[1], words + 1);
    sigprocmask(SIG_BLOCK, &signals, 0);
    if (prctl(PR_SET_DUMPABLE, 0) || !prctl(PR_GET_DUMPABLE)) return 2;
    int signal = 0;
    sigwait(&signals, &signal);
    return signal != SIGWINCH || kill(child, SIGTERM);
}
