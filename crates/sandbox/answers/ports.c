/* Repeats the tracer's ports for sockets on the agreed one; see `src/program/tracer/network.rs`. */
#include "library.h"

enum { IPV4 = 2, IPV6 = 10, SOCKET_LEVEL = 1, TYPE = 3, STREAM = 1, PEER_PORT = 39999 };

/* A `sockaddr_in` or a `sockaddr_in6`. The port is in network order. */
struct __attribute__((packed)) address {
    uint16_t family, port;
    uint32_t ipv4, ipv6[4], scope;
};

/* Whether a host is on the loopback, or unspecified. In a network of its own, every host is local. */
static int is_local(const struct address *address) {
    uint32_t host = address->ipv4;
    if (notes()->has_own_network) return address->family == IPV4 || address->family == IPV6;
    if (address->family == IPV6) {
        if (address->ipv6[0] | address->ipv6[1]) return 0;
        host = address->ipv6[3];
        if (!address->ipv6[2]) return __builtin_bswap32(host) <= 1;
        if (__builtin_bswap32(address->ipv6[2]) != 0xffff) return 0;
    } else if (address->family != IPV4) {
        return 0;
    }
    return !host || __builtin_bswap32(host) >> 24 == 127;
}

/* Whether a socket has the agreed port, and the caller has room for a whole address or wants none. */
static int is_agreed(int socket, const struct address *out, const uint32_t *room) {
    struct address own;
    uint32_t length = sizeof own;
    if (!is_on() || call(GETSOCKNAME, DIRECT(socket), (long)&own, (long)&length, 0, 0, 0)) return 0;
    if (!is_local(&own) || !own.port || __builtin_bswap16(own.port) != notes()->real_port) return 0;
    return !out || ((long)room % 4 == 0 && is_readable(room) && *room >= length);
}

static int is_stream(int socket) {
    uint32_t type, length = sizeof type;
    return !call(GETSOCKOPT, socket, SOCKET_LEVEL, TYPE, (long)&type, (long)&length, 0) && type == STREAM;
}

static long show_port(long result, struct address *out, uint16_t port) {
    if (result >= 0 && out && is_local(out)) out->port = __builtin_bswap16(port);
    return finish(result);
}

long agreed_getsockname(int socket, struct address *out, uint32_t *room) {
    if (!is_agreed(socket, out, room)) return finish(call(GETSOCKNAME, socket, (long)out, (long)room, 0, 0, 0));
    return show_port(call(GETSOCKNAME, DIRECT(socket), (long)out, (long)room, 0, 0, 0), out, notes()->seen_port);
}

long agreed_getpeername(int socket, struct address *out, uint32_t *room) {
    if (!is_agreed(socket, out, room) || !is_stream(socket)) {
        return finish(call(GETPEERNAME, socket, (long)out, (long)room, 0, 0, 0));
    }
    return show_port(call(GETPEERNAME, DIRECT(socket), (long)out, (long)room, 0, 0, 0), out, PEER_PORT);
}

/* The tracer must see each process accept, because such a process can hold data. */
static int has_accepted(void) {
    static long last;
    long process = call(GETPID, 0, 0, 0, 0, 0, 0);
    return __atomic_exchange_n(&last, process, __ATOMIC_RELAXED) == process;
}

long agreed_accept4(int socket, struct address *out, uint32_t *room, int flags) {
    if (!is_agreed(socket, out, room) || !has_accepted()) {
        return finish(cancellable_call(ACCEPT4, socket, (long)out, (long)room, flags, 0));
    }
    return show_port(cancellable_call(ACCEPT4, DIRECT(socket), (long)out, (long)room, flags, 0), out, PEER_PORT);
}

long agreed_accept(int socket, struct address *out, uint32_t *room) {
    return agreed_accept4(socket, out, room, 0);
}
