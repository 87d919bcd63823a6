"""Listens on every address in each way, and prints what it sees."""

import signal
import sys
import time
from socket import (
    AF_INET,
    AF_INET6,
    IPPROTO_IPV6,
    IPV6_V6ONLY,
    SOCK_DGRAM,
    create_connection,
    socket,
)

port, kind, *others = int(sys.argv[1]), *sys.argv[2:]
family, host = (AF_INET, "0.0.0.0") if kind == "ipv4" else (AF_INET6, "::")
# Signals arrive between the tracer's call and the program's.
signal.signal(signal.SIGALRM, lambda *_: None)
signal.setitimer(signal.ITIMER_REAL, 0.001, 0.001)


def bound(number, *options):
    result = socket(family, *options)
    if family == AF_INET6:
        result.setsockopt(IPPROTO_IPV6, IPV6_V6ONLY, kind == "ipv6")
    if number is not None:
        result.bind((host, number))
    return result


datagrams = [bound(int(number), SOCK_DGRAM) for number in [port, *others]]
streams = [bound(number) for number in [port, 0, None, *map(int, others)]]
for stream in streams * 2:
    stream.listen(7)
signal.setitimer(signal.ITIMER_REAL, 0)
seen = [streams[0].getsockname(), datagrams[0].getsockname()]
for local in {"ipv4": ["127.0.0.1"], "ipv6": ["::1"], "both": ["127.0.0.1", "::1"]}[kind]:
    client = create_connection((local, port))
    while (accepted := streams[0].accept()[0]).getsockname()[0].removeprefix("::ffff:") != local:
        pass
    seen.append(accepted.getsockname())
print("seen", *(f"{address[0]} {address[1]}" for address in seen), "end", sep=",", flush=True)
time.sleep(600)
