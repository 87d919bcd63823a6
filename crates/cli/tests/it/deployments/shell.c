/* Responds to each request with the output of the shell command in its body, or else with
 * /log/upload. With the argument `rest`, it only waits for its stop. With a host's name, it exits
 * with 0 if that has port 80. */
#include <netdb.h>
#include <signal.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <unistd.h>

/* It needs a timer, as many servers do. */
static void stop(int number) { _exit(usleep(100000)); }

int main(int count, char **arguments) {
  struct sockaddr_in at = {AF_INET, htons(80), {0}, {0}};
  struct addrinfo stream = {.ai_socktype = SOCK_STREAM}, *other;
  int server = socket(AF_INET, SOCK_STREAM, 0), client;
  signal(SIGTERM, stop);
  while (count > 1 && !strcmp(arguments[1], "rest")) pause();
  if (count > 1) {
    return getaddrinfo(arguments[1], "80", &stream, &other) ||
           connect(server, other->ai_addr, other->ai_addrlen);
  }
  if (bind(server, (struct sockaddr *)&at, sizeof at) || listen(server, 9)) return 2;
  while ((client = accept(server, NULL, NULL)) >= 0) {
    FILE *request = fdopen(client, "r");
    char text[4096] = "";
    size_t length = 0;
    while (fgets(text, sizeof text, request) && *text != '\r') {
      if (!strncasecmp(text, "content-length:", 15)) length = atoi(text + 15);
    }
    if (*text == '\r') {
      text[fread(text, 1, length, request)] = 0;
      FILE *output = popen(*text ? text : "cat /log/upload 2>/dev/null", "r");
      text[fread(text, 1, sizeof text - 1, output)] = 0;
      pclose(output);
      dprintf(client, "HTTP/1.0 200 OK\r\nContent-Length: %zu\r\n\r\n%s", strlen(text), text);
    }
    fclose(request);
  }
}
