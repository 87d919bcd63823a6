"""Measures audits and watchers on four replicas of `kv`.

The watchers send what `watch` sends, but verify nothing, because they share the replicas' cores.
"""

from __future__ import annotations

import asyncio
import random
import secrets
import sys
import time
from pathlib import Path
from statistics import median

from cluster import POLICY, Cluster
from members import STAYING, bench, running

ROUNDS, WATCHERS = 4, 1_000
HEAD = "/.well-known/quorate/log/checkpoint"


def audit_rate(cluster: Cluster) -> float:
    report = cluster.run(f"audit {POLICY} cluster/r{STAYING}/data")
    return float(report["size"] / report["elapsed_s"])


def compare_audits(binary: str, port: int) -> None:
    first, second = (running(binary, port + gap) for gap in [0, 10])
    with first as signed, second as unsigned:
        bench(signed, "-c 64 -d 15s --sign")
        bench(unsigned, "-c 64 -d 15s")
        rounds = [(audit_rate(signed), audit_rate(unsigned)) for _ in range(ROUNDS)]
    print(f"entries per second in audits, signed and unsigned: {[*map(rounded, rounds)]}")
    print(f"median ratio: {median(own / other for own, other in rounds):.2f}")


def rounded(rates: tuple[float, float]) -> list[int]:
    return [round(rate) for rate in rates]


async def watch(port: int) -> None:
    reader, writer = await asyncio.open_connection("127.0.0.1", port)

    async def get(path: str, headers: str = "") -> bytes:
        writer.write(f"GET {path} HTTP/1.1\r\nHost: 127.0.0.1:{port}\r\n{headers}\r\n".encode())
        head = await reader.readuntil(b"\r\n\r\n")
        if not head.startswith(b"HTTP/1.1 200"):
            raise RuntimeError(f"{path}: {head!r}")
        length = head.lower().split(b"content-length: ")[1].split()[0]
        return await reader.readexactly(int(length))

    try:
        await asyncio.sleep(random.random())
        size = 0
        while True:
            known, size = size, int((await get(f"{HEAD}?after={size}")).splitlines()[1])
            kind = f"after={size - 1}" if size > known else "current"
            key = secrets.token_hex(16)
            await get("/kv/watched", f'Quorate-Read: {kind}\r\nIdempotency-Key: "{key}"\r\n')
            await asyncio.sleep(1)
    finally:
        writer.close()


def log_size(cluster: Cluster) -> int:
    return int(cluster.run(f"status {cluster.url(STAYING)}")["last_head"]["size"])


def writes(cluster: Cluster) -> float:
    return float(bench(cluster, "-c 64 -d 8s")["requests"]) / 8


def idle_growth(cluster: Cluster) -> float:
    # At its first `current` read, each replica orders one request.
    time.sleep(30)
    before = log_size(cluster)
    time.sleep(30)
    return log_size(cluster) - before


async def while_watched(cluster: Cluster, is_idle: bool) -> float:
    ports = [cluster.port + number % len(cluster.replicas) for number in range(WATCHERS)]
    tasks = [asyncio.create_task(watch(port)) for port in ports]
    await asyncio.sleep(0 if is_idle else 3)
    result = await asyncio.to_thread(idle_growth if is_idle else writes, cluster)
    for task in tasks:
        if not task.cancel():
            task.result()
    return result


def compare_writes(binary: str, port: int) -> None:
    with running(binary, port) as cluster:
        cluster.run(f"curl {POLICY} -X PUT -d 1 {cluster.url(STAYING)}/kv/watched")
        rounds = [
            (asyncio.run(while_watched(cluster, is_idle=False)), writes(cluster))
            for _ in range(ROUNDS)
        ]
        added = asyncio.run(while_watched(cluster, is_idle=True))
    print(f"writes per second, with {WATCHERS} watchers and without: {[*map(rounded, rounds)]}")
    print(f"median ratio: {median(own / other for own, other in rounds):.2f}")
    print(f"entries that they add to an idle log in 30 s: {added}")


if __name__ == "__main__":
    for compare in [compare_audits, compare_writes]:
        compare(str(Path(sys.argv[1]).resolve()), int(sys.argv[2]))
