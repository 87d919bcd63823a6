/* Checks what the mechanism `turns` shows, and prints the first check that fails. It then prints
 * the ports that its clients have got. */
#define _GNU_SOURCE
#include <arpa/inet.h>
#include <errno.h>
#include <netinet/tcp.h>
#include <poll.h>
#include <pthread.h>
#include <sched.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/resource.h>
#include <sys/statfs.h>
#include <sys/syscall.h>
#include <sys/sysinfo.h>
#include <sys/utsname.h>
#include <time.h>
#include <unistd.h>

#define CHECK(condition) \
    if (!(condition)) printf("line %d: %s (errno %d)\n", __LINE__, #condition, errno), exit(1)
#define FAILS(call, error) CHECK((call) == -1 && errno == (error))

static int begins(const char *path, const char *expected) {
    char text[4096] = "";
    FILE *file = fopen(path, "r");
    CHECK(file && fread(text, 1, sizeof text - 1, file) && !fclose(file));
    return !strncmp(text, expected, strlen(expected));
}

static void *check_processor(void *unused) {
    cpu_set_t set;
    unsigned processor = 9, node = 9;
    CHECK(!pthread_getaffinity_np(pthread_self(), sizeof set, &set));
    CHECK(CPU_COUNT(&set) == 1 && CPU_ISSET(0, &set) && !sched_setaffinity(0, sizeof set, &set));
    CHECK(!sched_getcpu() && !syscall(SYS_getcpu, &processor, &node, 0) && !processor && !node);
    FAILS(sched_getaffinity(4000000, sizeof set, &set), ESRCH);
    FAILS(syscall(SYS_sched_getaffinity, 0, 4, &set), EINVAL);
    CPU_ZERO(&set);
    CPU_SET(1, &set);
    FAILS(sched_setaffinity(0, sizeof set, &set), EINVAL);
    return unused;
}

static void check_machine(void) {
    pthread_t thread;
    check_processor(0);
    CHECK(!pthread_create(&thread, 0, check_processor, 0) && !pthread_join(thread, 0));
    CHECK(sysconf(_SC_NPROCESSORS_CONF) == 1 && sysconf(_SC_NPROCESSORS_ONLN) == 1);
    CHECK(begins("/proc/cpuinfo", "processor\t: 0\nmodel name\t: x86-64-v3\n"));
    CHECK(begins("/proc/stat", "cpu  0 0") && begins("/proc/loadavg", "0.00 0.00 0.00 "));

    struct utsname names;
    CHECK(!uname(&names) && !strcmp(names.release, "5.13.0") && !strcmp(names.version, "#1 SMP"));
    CHECK(!strcmp(names.sysname, "Linux") && !strcmp(names.machine, "x86_64"));
    CHECK(begins("/proc/sys/kernel/osrelease", "5.13.0\n"));
    FAILS(syscall(334 /* rseq */, 0, 0, 0, 0), ENOSYS);
    FAILS(syscall(451 /* cachestat */, -1, 0, 0, 0), ENOSYS);

    struct sysinfo summary;
    struct timespec boot;
    struct rlimit stack;
    CHECK(!sysinfo(&summary) && !clock_gettime(CLOCK_BOOTTIME, &boot));
    CHECK(summary.totalram * summary.mem_unit == 4ul << 30 && summary.freeram == 2ul << 30);
    CHECK(summary.uptime == boot.tv_sec && summary.procs == 1 && !summary.totalswap);
    CHECK(begins("/proc/meminfo", "MemTotal:        4194304 kB\nMemFree:         2097152 kB\n"));
    CHECK(begins("/sys/fs/cgroup/memory.max", "4294967296\n"));
    CHECK(begins("/sys/kernel/mm/transparent_hugepage/enabled", "always madvise [never]"));
    CHECK(!getrlimit(RLIMIT_STACK, &stack) && stack.rlim_cur == 8 << 20);

    struct statfs disk;
    CHECK(!statfs("/dev/shm", &disk) && disk.f_blocks * disk.f_bsize == 2ul << 30);
    CHECK(!statfs("/proc", &disk) && disk.f_type == 0x9fa0);
    CHECK(!statfs(".", &disk) && !disk.f_fsid.__val[0]);
    /* The test itself may run in a tmpfs. */
    CHECK(disk.f_type == 0x01021994 || disk.f_bavail * disk.f_bsize == 512ul << 30);
    FAILS(statfs("/missing", &disk), ENOENT);
}

union address {
    struct sockaddr any;
    struct sockaddr_in v4;
    struct sockaddr_in6 v6;
};

static union address at(const char *host, int port) {
    union address address = {.v4 = {AF_INET, htons(port)}};
    if (inet_pton(AF_INET, host, &address.v4.sin_addr)) return address;
    address.v6.sin6_family = AF_INET6;
    CHECK(inet_pton(AF_INET6, host, &address.v6.sin6_addr));
    return address;
}

static void set(int socket, int level, int name, int value) {
    CHECK(!setsockopt(socket, level, name, &value, sizeof value));
}

static int get(int socket, int level, int name) {
    int value;
    CHECK(!getsockopt(socket, level, name, &value, &(socklen_t){sizeof value}));
    return value;
}

static struct tcp_info about(int socket) {
    struct tcp_info info;
    CHECK(!getsockopt(socket, IPPROTO_TCP, TCP_INFO, &info, &(socklen_t){sizeof info}));
    return info;
}

/* Returns -1 if the kernel lacks the address's family. */
static int listen_at(union address address) {
    int listener = socket(address.any.sa_family, SOCK_STREAM, 0);
    if (listener < 0) return -1;
    set(listener, SOL_SOCKET, SO_REUSEPORT, 1);
    set(listener, IPPROTO_TCP, TCP_DEFER_ACCEPT, 5);
    CHECK(!bind(listener, &address.any, sizeof address) && !listen(listener, 1));
    /* For a listener, this field is the backlog. */
    CHECK(about(listener).tcpi_sacked == 4096 && !get(listener, IPPROTO_TCP, TCP_DEFER_ACCEPT));
    return listener;
}

static int connect_to(union address address, int kind) {
    int client = socket(address.any.sa_family, kind, 0);
    CHECK(!connect(client, &address.any, sizeof address));
    return client;
}

static int port_of(int socket) {
    union address own;
    CHECK(!getsockname(socket, &own.any, &(socklen_t){sizeof own}));
    return ntohs(own.v4.sin_port);
}

static void check_sending(int socket) {
    char name[16] = "";
    set(socket, IPPROTO_TCP, TCP_NODELAY, 0);
    set(socket, IPPROTO_TCP, TCP_CORK, 1);
    set(socket, SOL_SOCKET, SO_SNDBUF, 1);
    set(socket, SOL_SOCKET, SO_RCVBUF, 1);
    CHECK(get(socket, IPPROTO_TCP, TCP_NODELAY) && !get(socket, IPPROTO_TCP, TCP_CORK));
    CHECK(get(socket, SOL_SOCKET, SO_SNDBUF) == 4 << 20);
    CHECK(get(socket, SOL_SOCKET, SO_RCVBUF) == 4 << 20);
    CHECK(!getsockopt(socket, IPPROTO_TCP, TCP_CONGESTION, name, &(socklen_t){sizeof name}));
    CHECK(!strcmp(name, "reno") && about(socket).tcpi_snd_cwnd >= 1000);
}

static void check_host(const char *host, int port) {
    int first = listen_at(at(host, port)), second = listen_at(at(host, port)), clients[20];
    if (first < 0) return;
    for (int i = 0; i < 20; i++) clients[i] = connect_to(at(host, port), SOCK_STREAM);
    for (int i = 0; i < 20; i++) {
        CHECK(!poll(&(struct pollfd){second, POLLIN}, 1, 0));
        check_sending(accept(first, 0, 0));
        check_sending(clients[i]);
        CHECK(port_of(clients[i]) == port_of(clients[0]) + i);
    }
    if (!strchr(host, ':')) printf("%d ", port_of(clients[0]));
}

int main(void) {
    check_machine();
    printf("<%d ", port_of(connect_to(at("127.0.0.1", 53), SOCK_DGRAM)));
    const char *hosts[] = {"127.0.0.1", "127.0.0.2", "172.18.0.2", "::1"};
    for (int i = 0; i < 4; i++) check_host(hosts[i], 7000 + i);
    puts(">");
}
