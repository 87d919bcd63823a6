/* The only program of the services that `write-image.py --compose` describes. It uses no library.
 *
 *   /server              `db`: the store of image.c, on port 80
 *   /server front        `web`: the program of images.c, which also queues a mail for some writes
 *   /server worker       `worker`: sends the queued mail
 *   /server SCRIPT VERB  the interpreter of the store's dump script
 */
#define HAS_OWN_RUN
#define OUTSIDE_FILE "/run/requests"
#include "images.c"

#define POLL_MS 500

static char text[4096];

/* Reads a file into `text`, and returns its length. */
static long read_text(const char *path) {
    long file = call(__NR_open, (long)path, 0, 0);
    long length = file < 0 ? 0 : call(__NR_read, file, (long)text, sizeof text - 1);
    call(__NR_close, file, 0, 0);
    text[length] = 0;
    return length;
}

static void append(const char *path, const char *byte) {
    long file = call(__NR_open, (long)path, 02101, 0644);
    call(__NR_write, file, (long)byte, 1);
    call(__NR_close, file, 0, 0);
}

/* The last number of the store's address has one digit. */
static void find_store(void) {
    read_text("/etc/hosts");
    const char *name = text;
    while (*name && !after(name, " db\n")) name++;
    store_address[4] = (char)172;
    store_address[5] = 18;
    store_address[7] = name[-1] - '0';
}

/* `PUT /kv/mailX` queues a mail to X. Each response shows the mounted and the shared files. */
static void queue_mail(void) {
    const char *recipient = after(request, "PUT /kv/mail");
    if (recipient) append("/queue/wanted", recipient);
    read_text("/etc/site.conf");
    add_text(" ");
    add_text(text);
    add_file("/etc/site.conf");
    add_file("/queue/wanted");
    add_file("/queue/sent");
    add_file("/queue/starts");
}

/* Sends a line in three parts, and reads the reply. */
static void say(long server, const char *first, const char *second, const char *third) {
    end = head;
    add_text(first);
    add_text(second);
    add_text(third);
    call(__NR_write, server, (long)head, end - head);
    if (call(__NR_read, server, (long)body, sizeof body) < 1 || body[0] > '3') {
        call(__NR_exit, 1, 0, 0);
    }
}

static void send_mail(const char *recipient) {
    static const char address[16] = {2, 0, 0, 25, 127, 0, 0, 1};
    long server = call(__NR_socket, 2, 1, 0);
    if (call(__NR_connect, server, (long)address, 16)) call(__NR_exit, 1, 0, 0);
    say(server, "", "", "");
    say(server, "HELO worker", "", "\r\n");
    say(server, "MAIL FROM:<shop@tea.example>", "", "\r\n");
    say(server, "RCPT TO:<", recipient, "@tea.example>\r\n");
    say(server, "DATA", "", "\r\n");
    say(server, "Subject: For ", recipient, "\r\n\r\nStored.\r\n.\r\n");
    say(server, "QUIT", "", "\r\n");
    call(__NR_close, server, 0, 0);
}

static void run_worker(void) {
    /* This file is outside the volumes, so only the rule for a worker's files keeps it. */
    append("/schedule", ".");
    append("/queue/starts", read_text("/schedule") > 1 ? "again" : "first");
    for (;;) {
        call(__NR_poll, 0, 0, POLL_MS);
        long sent = read_text("/queue/sent");
        if (read_text("/queue/wanted") <= sent) continue;
        const char recipient[2] = {text[sent]};
        send_mail(recipient);
        append("/queue/sent", recipient);
    }
}

__attribute__((used)) static void run(long *stack) {
    if (stack[0] == 1) run_store(stack);
    if (stack[0] == 3) run_dump((const char *)stack[3]);
    if (after((const char *)stack[2], "worker")) run_worker();
    tick_ms = POLL_MS;
    add_more_facts = queue_mail;
    find_store();
    run_front();
}
