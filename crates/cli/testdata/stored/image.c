/* The only file of the image that write-image.py builds. It uses no library.
 *
 * It stores each PUT as a file in the folder $STORE. Every response shows what an image's program
 * can notice, so a replay must reproduce all of it. */
#include <asm/stat.h>
#include <asm/unistd.h>

#ifndef OUTSIDE_FILE
#define OUTSIDE_FILE "/requests"
#endif

static char request[65536], body[65536], head[1024], *end;
static const char *store, *secret;

static long call(long number, long first, long second, long third) {
    long result;
    __asm__ volatile("syscall"
                     : "=a"(result)
                     : "a"(number), "D"(first), "S"(second), "d"(third)
                     : "rcx", "r11", "memory");
    return result;
}

static const char *after(const char *text, const char *prefix) {
    while (*prefix && *text == *prefix) text++, prefix++;
    return *prefix ? 0 : text;
}

static void add_text(const char *text) {
    while (*text) *end++ = *text++;
    *end = 0;
}

static void add_number(unsigned long number) {
    if (number > 9) add_number(number / 10);
    *end++ = '0' + number % 10;
}

static void add_fact(unsigned long number) {
    add_text(" ");
    add_number(number);
}

static void add_file(const char *path) {
    struct stat facts = {0};
    call(__NR_stat, (long)path, (long)&facts, 0);
    add_fact(facts.st_mtime);
    add_fact(facts.st_ino);
    add_fact(facts.st_mode);
    add_fact(facts.st_uid);
    add_fact(facts.st_size);
}

static void add_stamp(const char *path) {
    long now[2];
    unsigned long drawn;
    call(__NR_clock_gettime, 0, (long)now, 0);
    call(__NR_getrandom, (long)&drawn, sizeof drawn, 0);
    add_text("\r\nX-Stamp: ");
    add_text(secret);
    add_fact(now[0]);
    add_fact(now[1]);
    add_fact(drawn);
    add_fact(call(__NR_getuid, 0, 0, 0));
    add_fact(call(__NR_getpid, 0, 0, 0));
    add_file(path);
    add_file("/server");
    /* This file is outside the volume, so each checkpoint discards it. */
    long outside = call(__NR_open, (long)OUTSIDE_FILE, 02101, 0644);
    call(__NR_write, outside, (long)".", 1);
    call(__NR_close, outside, 0, 0);
    add_file(OUTSIDE_FILE);
}

/* Reads a request, and returns where its body begins. */
static char *receive(long peer, long *length) {
    long size = 0;
    do {
        if (size == 4096 || call(__NR_read, peer, (long)request + size++, 1) != 1) return 0;
    } while (size < 4 || !after(request + size - 4, "\r\n\r\n"));
    for (long at = 0; at < size; at++) {
        const char *digit = after(request + at, "\ncontent-length: ");
        while (digit && *digit != '\r') *length = *length * 10 + *digit++ - '0';
    }
    for (long at = 0; at < *length; at++) {
        if (at == 4096 || call(__NR_read, peer, (long)request + size + at, 1) != 1) return 0;
    }
    return request + size;
}

static void serve(long peer) {
    static char path[8192];
    long length = 0;
    const char *sent = receive(peer, &length), *target = request;
    if (!sent) return;
    while (*target++ != ' ') {}
    end = path;
    add_text(store);
    add_text("/");
    for (; *target != ' '; target++) *end++ = *target == '/' ? '_' : *target;
    *end = 0;

    int is_put = after(request, "PUT ") != 0;
    long file = call(__NR_open, (long)path, is_put ? 01101 : 0, 0644);
    if (is_put) call(__NR_write, file, (long)sent, length);
    length = file < 0 || is_put ? 0 : call(__NR_read, file, (long)body, sizeof body);
    call(__NR_close, file, 0, 0);

    end = head;
    add_text("HTTP/1.1 ");
    add_number(file < 0 ? 404 : is_put ? 201 : 200);
    add_text(" X\r\nConnection: close\r\nContent-Length: ");
    add_number(length);
    add_stamp(path);
    add_text("\r\n\r\n");
    call(__NR_write, peer, (long)head, end - head);
    call(__NR_write, peer, (long)body, length);
}

__attribute__((used)) static void run(long *stack) {
    for (char **variable = (char **)stack + stack[0] + 2; *variable; variable++) {
        if (!store) store = after(*variable, "STORE=");
        if (!secret) secret = after(*variable, "SECRET=");
    }
    static const char port_80[16] = {2, 0, 0, 80};
    long listener = call(__NR_socket, 2, 1, 0);
    if (!store || !secret || call(__NR_bind, listener, (long)port_80, 16)) call(__NR_exit, 1, 0, 0);
    call(__NR_listen, listener, 16, 0);
    for (;;) {
        long peer = call(__NR_accept, listener, 0, 0);
        serve(peer);
        call(__NR_close, peer, 0, 0);
    }
}

__asm__(".globl _start\n_start: mov %rsp, %rdi\ncall run");
