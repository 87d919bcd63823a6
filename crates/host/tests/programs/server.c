/* A server for tests of stops: `server PORT [FILE]`.
 *
 * With a file, it takes a while to save there after SIGTERM, and a second signal ends it. As in
 * Python, only its first thread acts on the signal. A client can make it abort. */
#include <fcntl.h>
#include <netinet/in.h>
#include <pthread.h>
#include <signal.h>
#include <stdlib.h>
#include <unistd.h>

static volatile sig_atomic_t is_stopping;

static void on_signal(int number, siginfo_t *details, void *context) {
    is_stopping = details->si_code == SI_USER ? 1 : 2;
}

static void *rest(void *nothing) {
    for (;;) pause();
}

int main(int count, char **words) {
    struct sigaction once = {.sa_sigaction = on_signal, .sa_flags = SA_SIGINFO | SA_RESETHAND};
    if (count > 2) sigaction(SIGTERM, &once, 0);
    for (int number = 0; number < 8; number++) pthread_create(&(pthread_t){0}, 0, rest, 0);
    int listener = socket(AF_INET, SOCK_STREAM, 0);
    struct sockaddr_in address = {AF_INET, htons(atoi(words[1])), {htonl(INADDR_LOOPBACK)}};
    if (bind(listener, (void *)&address, sizeof address) || listen(listener, 16)) return 1;
    while (!is_stopping) {
        char first = 0;
        int client = accept(listener, 0, 0);
        if (read(client, &first, 1) == 1 && first == '!') abort();
        close(client);
    }
    usleep(300000);
    write(open(words[2], O_WRONLY | O_CREAT, 0644), "saved", 5);
    return is_stopping - 1;
}
