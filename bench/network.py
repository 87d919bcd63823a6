#!/usr/bin/env python3
"""Measures what a network of its own costs a Flask program: edition 5, beside edition 4.

Both clusters run at the same time, and take turns. The processor time of a write is that of all
four replicas, with all their processes. A start lasts from a replica's own until its instance
is in step.
"""

from __future__ import annotations

import argparse
import contextlib
import os
import shlex
import sys
import time
from pathlib import Path
from statistics import median

from cluster import PROGRAMS, Cluster, Replica, temporary_cluster
from state import executable, positive

EDITIONS = (4, 5)
POLL_SECONDS = 0.005


def tree_seconds(process: int) -> float:
    """Returns the processor time of a process and its descendants, also of those that ended."""
    times = Path(f"/proc/{process}/stat").read_text().rpartition(")")[2].split()[11:15]
    total = sum(map(int, times)) / os.sysconf("SC_CLK_TCK")
    for listing in Path(f"/proc/{process}/task").glob("*/children"):
        # Flask ends a thread after each request.
        with contextlib.suppress(FileNotFoundError, ProcessLookupError):
            total += sum(tree_seconds(int(child)) for child in listing.read_text().split())
    return total


def cluster_seconds(cluster: Cluster) -> float:
    cluster.wait("its instance", is_in_step)
    return sum(tree_seconds(replica.process.pid) for replica in cluster.replicas.values())


def is_in_step(replica: Replica) -> bool:
    with contextlib.suppress(ConnectionError):
        return replica.metric("copy_in_step") == 1
    return False


def time_start(cluster: Cluster) -> float:
    replica = cluster.replicas[3]
    replica.stop()
    began = time.monotonic()
    replica.start()
    while not is_in_step(replica):
        if replica.process.poll() is not None:
            raise RuntimeError("r3 exited during its start")
        time.sleep(POLL_SECONDS)
    return time.monotonic() - began


def time_write(cluster: Cluster, writes: int) -> float:
    before = cluster_seconds(cluster)
    for _ in range(writes):
        cluster.write("GET", "/")
    return (cluster_seconds(cluster) - before) / writes


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    binary = os.environ.get("QUORATE", "target/release/quorate")
    parser.add_argument("--binary", type=executable, default=binary)
    parser.add_argument("--python", default=sys.executable, help="an interpreter that has Flask")
    parser.add_argument("--rounds", type=positive, default=9)
    parser.add_argument("--writes", type=positive, default=300, help="in each round")
    parser.add_argument("--port", type=positive, default=17000)
    options = parser.parse_args()

    line = f"exec {shlex.quote(options.python)} -m flask --app notes run --port {{port}}"
    program = f"--files app --run {shlex.quote(line)} --checkpoint-entries 0"
    files = [PROGRAMS / "notes.py"]
    with contextlib.ExitStack() as stack:
        clusters = []
        for number, edition in enumerate(EDITIONS):
            port = options.port + 10 * number
            cluster = stack.enter_context(temporary_cluster(options.binary, port, program, files))
            cluster.create(edition=edition)
            clusters.append(cluster)
        rounds = range(options.rounds)
        starts = [[time_start(cluster) for cluster in clusters] for _ in rounds]
        for cluster in clusters:
            time_write(cluster, options.writes)
        writes = [[time_write(cluster, options.writes) for cluster in clusters] for _ in rounds]

    for number, edition in enumerate(EDITIONS):
        start, write = (median(pair[number] for pair in pairs) for pairs in (starts, writes))
        print(f"edition {edition}: a start takes {start:.3f} s, and a write {write * 1e3:.2f} ms")
    print(f"a start takes {median(new - old for old, new in starts):+.3f} s more")
    ratios = sorted(new / old for old, new in writes)
    print(f"a write costs {median(ratios):.3f} times as much ({ratios[0]:.3f} to {ratios[-1]:.3f})")


if __name__ == "__main__":
    main()
