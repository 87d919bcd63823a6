#!/usr/bin/env python3
"""Measures what rehearsals cost clients: their rate under edition 4, to that under edition 3.

Three replicas hold a large SQLite database, and clients insert rows over several checkpoints.
Replicas, instances and scratch instances share this machine's processors and its disk, so members
with a spare core lose less.
"""

from __future__ import annotations

import argparse
import os
import re
import tempfile
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from statistics import median
from typing import NamedTuple

from cluster import MB, Cluster
from state import (
    MEASURED,
    allocated_bytes,
    executable,
    fill,
    positive,
    print_ratio,
    print_row,
    program_options,
    running,
)

CLIENTS = 16
SAMPLE_SECONDS = 0.5


class Run(NamedTuple):
    writes_per_second: float
    checkpoints: int
    rehearsal_seconds: list[float]
    scratch_mb: float
    state_mb: float


def insert_until(cluster: Cluster, end: float) -> int:
    count = 0
    while time.monotonic() < end:
        cluster.write("POST", "/orders")
        count += 1
    return count


def keep_filled_state(cluster: Cluster) -> None:
    """Takes a checkpoint, so that no rehearsal replays the fill."""
    version = ""
    for number in cluster.replicas:
        config = f"--config cluster/r{number}/quorate.toml"
        version = cluster.run(f"deploy {config} --discard / --again {version}")["version"]
    cluster.wait("a checkpoint", lambda replica: replica.newest_state() > 0)
    cluster.wait_until_serving()


def measure(options: argparse.Namespace, edition: int) -> Run:
    options.edition = edition
    with running(options, options.binary, program_options()) as cluster:
        fill(cluster, "orders", options.size)
        keep_filled_state(cluster)
        measured = cluster.replicas[MEASURED]
        began = time.monotonic()
        end = began + options.seconds
        scratch_bytes = 0
        with ThreadPoolExecutor(CLIENTS) as pool:
            counts = [pool.submit(insert_until, cluster, end) for _client in range(CLIENTS)]
            while time.monotonic() < end:
                time.sleep(SAMPLE_SECONDS)
                used = sum(map(allocated_bytes, measured.files("rehearsal*")))
                scratch_bytes = max(scratch_bytes, used)
        rate = sum(count.result() for count in counts) / (time.monotonic() - began)
        log = measured.log.read_text()
        times = [int(ms) / 1000 for ms in re.findall(r"checkpoint was rehearsed\W+ms\W+(\d+)", log)]
        checkpoints = log.count("program at a checkpoint")
        return Run(rate, checkpoints, times, scratch_bytes / MB, measured.state_mb())


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    binary = os.environ.get("QUORATE", "target/release/quorate")
    parser.add_argument("--binary", type=executable, default=binary)
    parser.add_argument("--size", type=positive, default=500, help="the state, in MB")
    parser.add_argument("--interval", type=positive, default=10_000, help="in entries")
    parser.add_argument("--seconds", type=positive, default=240, help="for each edition")
    parser.add_argument("--work", type=Path, default=tempfile.gettempdir())
    parser.add_argument("--port", type=positive, default=7400)
    options = parser.parse_args()
    fixed = measure(options, 3)
    voted = measure(options, 4)
    if not voted.rehearsal_seconds:
        raise SystemExit("no checkpoint was rehearsed; raise --seconds")
    print_row("ratio", "measured", "goal", "from")
    print("|---|---:|---:|---|")
    rates = voted.writes_per_second, fixed.writes_per_second
    print_ratio("clients' rate / that under edition 3", *rates, "writes/s", "0.9")
    print_ratio("checkpoints / those under edition 3", voted.checkpoints, fixed.checkpoints, "")
    print_ratio("rehearsals / checkpoints", len(voted.rehearsal_seconds), voted.checkpoints, "")
    seconds = median(voted.rehearsal_seconds), options.interval / fixed.writes_per_second
    print_ratio("a rehearsal's time / an interval's", *seconds, "s")
    print_ratio("a rehearsal's files / the state", voted.scratch_mb, voted.state_mb, "MB", "2")


if __name__ == "__main__":
    main()
