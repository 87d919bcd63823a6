/* Holds a file of the state open, and exits with an error once its parent has gone. */
#include <fcntl.h>
#include <signal.h>
#include <unistd.h>

static volatile sig_atomic_t is_stopping;

static void on_signal(int number) { is_stopping = 1; }

int main(void) {
    int parent = getppid(), file = creat("/data/watched", 0644);
    signal(SIGTERM, on_signal);
    close(creat("/tmp/up", 0644));
    while (!is_stopping) usleep(50000);
    if (getppid() != parent) return 1;
    return write(file, "saved", 5) != 5;
}
