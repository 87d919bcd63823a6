/* A server for the tests of networks: `host ADDRESS PORT NAME`. It answers each line, and closes.
 *
 *   who              its name, and the address and the port of the client
 *   time             its clock
 *   call HOST PORT   what that server answers to `who`, or why it cannot be called
 */
#include <errno.h>
#include <netdb.h>
#include <stdio.h>
#include <string.h>
#include <sys/socket.h>
#include <time.h>
#include <unistd.h>

static void call(int client, const char *host, const char *port) {
    struct addrinfo *found, hints = {.ai_socktype = SOCK_STREAM, .ai_flags = AI_ADDRCONFIG};
    char answer[99] = "";
    if (getaddrinfo(host, port, &hints, &found)) {
        dprintf(client, "unknown");
        return;
    }
    int server = socket(found->ai_family, SOCK_STREAM, 0);
    int has_failed = connect(server, found->ai_addr, found->ai_addrlen) || dprintf(server, "who\n") < 0 ||
                     read(server, answer, sizeof answer - 1) < 0;
    dprintf(client, "%s", has_failed ? strerror(errno) : answer);
    close(server);
}

int main(int count, char **arguments) {
    struct addrinfo *own, hints = {.ai_socktype = SOCK_STREAM};
    if (count != 4 || getaddrinfo(arguments[1], arguments[2], &hints, &own)) return 1;
    int listener = socket(own->ai_family, SOCK_STREAM, 0), on = 1;
    setsockopt(listener, SOL_SOCKET, SO_REUSEADDR, &on, sizeof on);
    setsockopt(listener, SOL_SOCKET, SO_REUSEPORT, &on, sizeof on);
    if (bind(listener, own->ai_addr, own->ai_addrlen) || listen(listener, 8)) return 2;
    for (;;) {
        struct sockaddr_storage peer;
        socklen_t length = sizeof peer;
        char line[99] = "", host[64], port[8];
        struct timespec now;
        int client = accept(listener, (void *)&peer, &length);
        if (read(client, line, sizeof line - 1) <= 0) {
            /* The replica has only looked for the port. */
        } else if (sscanf(line, "call %63s %7s", host, port) == 2) {
            call(client, host, port);
        } else if (!strcmp(line, "time\n")) {
            clock_gettime(CLOCK_REALTIME, &now);
            dprintf(client, "%ld.%09ld", now.tv_sec, now.tv_nsec);
        } else {
            getnameinfo((void *)&peer, length, host, sizeof host, port, sizeof port, NI_NUMERICHOST | NI_NUMERICSERV);
            dprintf(client, "%s sees %s %s", arguments[3], host, port);
        }
        close(client);
    }
}
