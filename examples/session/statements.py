"""Measures the gate's latency per statement: `statements.py SAMPLES DATABASE_URL REPLICA_URL..`.

All replicas send the statement, and a sample ends when f + 1 have the result. Direct samples and
samples through the gate alternate. `bench/session.sh` runs this script.
"""

import statistics
import sys
import time
import uuid
from select import select

from psycopg import pq

STATEMENTS = {
    "read": b"SELECT price FROM items WHERE id = $1",
    "write": b"UPDATE items SET stock = stock - 1 WHERE id = $1",
}


def check(result: pq.abc.PGresult) -> None:
    if result.status == pq.ExecStatus.FATAL_ERROR:
        sys.exit(result.error_message.decode())


def sample(connections: list[pq.abc.PGconn], name: str) -> float:
    """Returns the milliseconds until a majority of the connections have the statement's result."""
    request = f"SET quorate.session TO '{uuid.uuid4()}'".encode()
    for connection in connections:
        check(connection.exec_(request))
    waiting = {connection.socket: connection for connection in connections}
    answered = []
    start = time.perf_counter()
    for connection in connections:
        connection.send_query_prepared(name.encode(), [b"7"])
    while waiting:
        for socket in select(list(waiting), [], [])[0]:
            connection = waiting.pop(socket)
            while result := connection.get_result():
                check(result)
            answered.append(time.perf_counter())
    return (answered[len(connections) // 2] - start) * 1000


def main() -> None:
    samples = int(sys.argv[1])
    database, *replicas = [pq.PGconn.connect(url.encode()) for url in sys.argv[2:]]
    print("statement\tdirect ms\tthrough the gate ms\tadded ms")
    for name, sql in STATEMENTS.items():
        for connection in [database, *replicas]:
            check(connection.prepare(name.encode(), sql))
        pairs = []
        for _ in range(samples):
            pairs.append((sample([database], name), sample(replicas, name)))
            # The gate slows an instance down above 2,000 requests per second.
            time.sleep(0.001)
        direct, gated = map(statistics.median, zip(*pairs))
        print(f"{name}\t{direct:.3f}\t{gated:.3f}\t{gated - direct:.3f}")


if __name__ == "__main__":
    main()
