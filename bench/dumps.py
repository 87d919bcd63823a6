#!/usr/bin/env python3
"""Measures clients' pause at a dump of PostgreSQL, to the same dump and load without Quorate.

Two of three replicas run under `hybster`, so that each has a core even on a small machine. The peer
is two such databases at once: a stop, `save` and `load` of the first built-in script, which
compares no rows, and a start. It needs PostgreSQL's programs, and under the superuser also the
user `postgres`.
"""

from __future__ import annotations

import argparse
import os
import shlex
import shutil
import subprocess
import sys
import tempfile
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from statistics import median
from typing import NamedTuple

from cluster import MB, PROGRAMS, Cluster, temporary_cluster
from state import executable, positive, print_ratio, print_row

BENCH = Path(__file__).resolve().parent
RUNNING = 2
ROUNDS = 3
FILL_REQUESTS = 10
# With its header and its index.
ROW_BYTES = 570
TABLE = "create table orders (id bigserial primary key, note text)"
WRITE = b"insert into orders (note) values ('oolong')"
WRITE_PAUSE_SECONDS = 0.2


class Dump(NamedTuple):
    pause_seconds: float
    peak_memory_mb: float


def fill_statements(size_mb: int) -> list[str]:
    rows = size_mb * MB // ROW_BYTES // FILL_REQUESTS
    notes = f"select repeat(md5(n::text), 16) from generate_series(1, {rows}) as n"
    return [TABLE] + [f"insert into orders (note) {notes}"] * FILL_REQUESTS


def deploy_again(cluster: Cluster) -> None:
    version = ""
    for replica in cluster.replicas.values():
        line = f"deploy --config {replica.config} --discard / --again {version}"
        version = cluster.run(line)["version"]


def take_dump(cluster: Cluster) -> float:
    """Returns the longest wait of a client that writes meanwhile."""
    replica = cluster.replicas[0]
    before = replica.newest_state()
    waits = []
    with ThreadPoolExecutor(1) as pool:
        deployed = pool.submit(deploy_again, cluster)
        while not deployed.done() or replica.newest_state() == before:
            if deployed.done():
                deployed.result()
            waits.append(cluster.write("POST", "/", WRITE))
            time.sleep(WRITE_PAUSE_SECONDS)
    return max(waits)


def measure_replica(options: argparse.Namespace, work: Path, size_mb: int) -> Dump:
    database_port = str(options.port + 300)
    line = shlex.join([sys.executable, "-S", "database.py", str(options.programs), database_port])
    program = f"--files app --run {shlex.quote(line)} --dump postgres"
    program += " --checkpoint-entries 1000000 --call-timeout 60000 --start-time 60"
    files = [PROGRAMS / "database.py"]
    with temporary_cluster(options.binary, options.port, program, files, work) as cluster:
        # The first start needs all members.
        cluster.create("--engine hybster --replicas 3", RUNNING + 1)
        cluster.replicas.pop(RUNNING).stop()
        for statement in fill_statements(size_mb):
            cluster.write("POST", "/", statement.encode())
        pause_seconds = median(take_dump(cluster) for _round in range(ROUNDS))
        return Dump(pause_seconds, cluster.replicas[0].memory_mb("VmHWM"))


def measure_peer(options: argparse.Namespace, work: Path) -> float:
    work.mkdir()
    script = str(shutil.copy(BENCH.parent / "crates/version/dumps/postgres.sh", work))
    user = "postgres" if os.getuid() == 0 else None
    if user:
        shutil.chown(work, user)
    variables = {"PATH": f"{options.programs}:{os.defpath}", "QUORATE_STATE_FOLDERS": str(work)}

    def run(*command: str) -> None:
        quiet = subprocess.DEVNULL
        subprocess.run(command, cwd=work, env=variables, user=user, stdout=quiet, check=True)

    def control(action: str) -> None:
        run("pg_ctl", "-D", "data", "-w", "-l", "log", "-o", f"-h '' -k {work}", action)

    def dump_and_load() -> float:
        began = time.monotonic()
        control("stop")
        run("sh", script, "save")
        run("sh", script, "load")
        control("start")
        return time.monotonic() - began

    run("initdb", "-D", "data", "-U", "bench", "-A", "trust", "-E", "UTF8", "--no-locale")
    control("start")
    try:
        for statement in fill_statements(options.size):
            run("psql", "-X", "-h", str(work), "-U", "bench", "postgres", "-c", statement)
        return median(dump_and_load() for _round in range(ROUNDS))
    finally:
        control("stop")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    binary = os.environ.get("QUORATE", "target/release/quorate")
    parser.add_argument("--binary", type=executable, default=binary)
    parser.add_argument("--programs", type=Path, default="/usr/lib/postgresql/15/bin")
    parser.add_argument("--size", type=positive, default=200, help="the table, in MB")
    parser.add_argument("--work", type=Path, default=tempfile.gettempdir())
    parser.add_argument("--port", type=positive, default=7400)
    options = parser.parse_args()
    with tempfile.TemporaryDirectory(prefix="quorate-dumps-", dir=options.work) as folder:
        work = Path(folder).resolve()
        work.chmod(0o711)
        small = measure_replica(options, work, max(1, options.size // 10))
        large = measure_replica(options, work, options.size)
        with ThreadPoolExecutor(RUNNING) as pool:
            peers = [pool.submit(measure_peer, options, work / f"peer{n}") for n in range(RUNNING)]
        peer_seconds = max(peer.result() for peer in peers)
    print_row("ratio", "measured", "goal", "from")
    print("|---|---:|---:|---|")
    print_ratio("clients' pause / the peer's", large.pause_seconds, peer_seconds, "s", "2.5")
    memory = large.peak_memory_mb, small.peak_memory_mb
    print_ratio("a replica's peak memory / that with a tenth of the data", *memory, "MB", "1")


if __name__ == "__main__":
    main()
