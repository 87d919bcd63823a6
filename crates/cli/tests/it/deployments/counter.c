/* Counts requests in the file `count`, and responds with the count and with /etc/zone. */
#include <arpa/inet.h>
#include <stdio.h>
#include <stdlib.h>
#include <unistd.h>

static int number_in(const char *path) {
  int number = 0;
  FILE *file = fopen(path, "r");
  if (!file || fscanf(file, "%d", &number) != 1) exit(1);
  fclose(file);
  return number;
}

int main(int count, char **arguments) {
  struct sockaddr_in at = {AF_INET, htons(atoi(arguments[1])), {0}, {0}};
  int server = socket(AF_INET, SOCK_STREAM, 0), client;
  if (bind(server, (struct sockaddr *)&at, sizeof at) || listen(server, 9)) return 1;
  for (char request[4096]; (client = accept(server, NULL, NULL)) >= 0; close(client)) {
    if (read(client, request, sizeof request) <= 0) continue;
    /* Like the counter in Python, which may replace this one. */
    if (request[0] != 'P') {
      dprintf(client, "HTTP/1.0 501 Not Implemented\r\n\r\n");
      continue;
    }
    count = number_in("count") + 1;
    FILE *file = fopen("count", "w");
    fprintf(file, "%d", count), fclose(file);
    dprintf(client, "HTTP/1.0 200 OK\r\n\r\n%d in %d", count, number_in("/etc/zone"));
  }
}
