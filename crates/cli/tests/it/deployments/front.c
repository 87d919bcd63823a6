/* Passes each request on to the host `db`, or to the one that its argument names, and responds with
 * 500 if that is gone. A request for /slow first creates the file `waiting`, and waits until
 * somebody removes it. With an argument, it needs that host at its start. */
#include <netdb.h>
#include <stdio.h>
#include <string.h>
#include <unistd.h>

int main(int count, char **arguments) {
  struct sockaddr_in at = {AF_INET, htons(80), {0}, {0}};
  struct addrinfo stream = {.ai_socktype = SOCK_STREAM}, *db;
  int server = socket(AF_INET, SOCK_STREAM, 0), client;
  if (getaddrinfo(count > 1 ? arguments[1] : "db", "5432", &stream, &db)) return 1;
  if (count > 1) {
    client = socket(AF_INET, SOCK_STREAM, 0);
    if (connect(client, db->ai_addr, db->ai_addrlen) || close(client)) return 3;
  }
  if (bind(server, (struct sockaddr *)&at, sizeof at) || listen(server, 9)) return 2;
  for (char text[4096]; (client = accept(server, NULL, NULL)) >= 0; close(client)) {
    int length = read(client, text, sizeof text);
    if (length <= 0) continue;
    if (!strncmp(text, "POST /slow", 10)) fclose(fopen("waiting", "w"));
    while (!access("waiting", F_OK)) usleep(10000);
    int database = socket(AF_INET, SOCK_STREAM, 0);
    if (connect(database, db->ai_addr, db->ai_addrlen) || write(database, text, length) < 0 ||
        (length = read(database, text, sizeof text)) <= 0) {
      dprintf(client, "HTTP/1.0 500 Error\r\n\r\nno database");
    } else {
      dprintf(client, "%.*s", length, text);
    }
    close(database);
  }
}
