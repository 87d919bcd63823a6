/* The only file of both images that `write-image.py --with-dump` builds. It uses no library.
 *
 *   /server              the further image: the store of image.c, on port 80
 *   /server front        the program: passes each request from port 8000 to that store
 *   /server SCRIPT VERB  the interpreter of the store's dump script
 */
#define run run_store
#include "image.c"
#undef run

static unsigned long ticks, drawn_by_tick;

/* compose.c changes these. */
static long tick_ms = 30;
static char store_address[16] = {2, 0, 0, 80, 127, 0, 0, 1};
static void (*add_more_facts)(void);

/* Reads the whole response of the store into `body`, and returns its length. */
static long ask_store(long request_length) {
    long server = call(__NR_socket, 2, 1, 0), length = 0, count;
    if (call(__NR_connect, server, (long)store_address, 16)) call(__NR_exit, 1, 0, 0);
    call(__NR_write, server, (long)request, request_length);
    while ((count = call(__NR_read, server, (long)body + length, sizeof body - length)) > 0) {
        length += count;
    }
    call(__NR_close, server, 0, 0);
    return length;
}

/* Adds a header that shows the timers, and the work after earlier responses. */
static void forward(long peer) {
    static const long two_ms[2] = {0, 2000000};
    long sent_length = 0, status_line = 0, monotonic[2];
    const char *sent = receive(peer, &sent_length);
    if (!sent) return;
    long length = ask_store(sent - request + sent_length);
    while (status_line < length && body[status_line] != '\r') status_line++;
    call(__NR_nanosleep, (long)two_ms, 0, 0);
    call(__NR_clock_gettime, 1, (long)monotonic, 0);

    end = head;
    add_text("\r\nX-Timers:");
    add_fact(ticks);
    add_fact(drawn_by_tick);
    add_fact(monotonic[0]);
    add_fact(monotonic[1]);
    add_fact(call(__NR_getuid, 0, 0, 0));
    add_fact(call(__NR_getpid, 0, 0, 0));
    add_file("/data/served");
    if (add_more_facts) add_more_facts();
    call(__NR_write, peer, (long)body, status_line);
    call(__NR_write, peer, (long)head, end - head);
    call(__NR_write, peer, (long)body + status_line, length - status_line);

    long served = call(__NR_open, (long)"/data/served", 02101, 0644);
    call(__NR_write, served, (long)".", 1);
    call(__NR_close, served, 0, 0);
}

static void run_front(void) {
    static const char port_8000[16] = {2, 0, 8000 / 256, 8000 % 256};
    long listener = call(__NR_socket, 2, 1, 0);
    if (call(__NR_bind, listener, (long)port_8000, 16)) call(__NR_exit, 1, 0, 0);
    call(__NR_listen, listener, 16, 0);
    for (;;) {
        struct { int descriptor; short events, found; } readable = {listener, 1, 0};
        if (call(__NR_poll, (long)&readable, 1, tick_ms) == 0) {
            ticks++;
            call(__NR_getrandom, (long)&drawn_by_tick, sizeof drawn_by_tick, 0);
            continue;
        }
        long peer = call(__NR_accept, listener, 0, 0);
        forward(peer);
        call(__NR_close, peer, 0, 0);
    }
}

/* `save` hides each value from the store under another name, so only `load` brings it back. */
static void run_dump(const char *verb) {
    const char *from = after(verb, "save") ? "_kv_" : "dumped-";
    const char *to = after(verb, "save") ? "dumped-" : "_kv_";
    if (call(__NR_chdir, (long)"/data", 0, 0)) call(__NR_exit, 1, 0, 0);
    long folder = call(__NR_open, (long)".", 0, 0);
    long length = call(__NR_getdents64, folder, (long)body, sizeof body);
    /* An entry has its length at offset 16, and its name at 19. */
    for (long at = 0; at < length; at += *(unsigned short *)(body + at + 16)) {
        const char *name = body + at + 19, *key = after(name, from);
        if (!key) continue;
        end = head;
        add_text(to);
        add_text(key);
        if (call(__NR_rename, (long)name, (long)head, 0)) call(__NR_exit, 1, 0, 0);
    }
    call(__NR_exit, length < 0, 0, 0);
}

#ifndef HAS_OWN_RUN
__attribute__((used)) static void run(long *stack) {
    if (stack[0] == 1) run_store(stack);
    if (stack[0] == 2) run_front();
    run_dump((const char *)stack[3]);
}
#endif
