"""Times an operator's tasks once each, after a usual number of writes and after ten times that.

The program is `programs/journal.py`, without checkpoints. A peer does the same without Quorate.
"""

from __future__ import annotations

import argparse
import contextlib
import json
import os
import re
import shlex
import signal
import subprocess
import sys
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Callable

from cluster import PROGRAMS, Cluster, Replica, call, temporary_cluster

JOURNAL = PROGRAMS / "journal.py"
PROGRAM = f"--files app --run 'exec {sys.executable} journal.py'"
SIZES, BODY, CLIENTS, ALONE_OFFSET = [200, 2_000], "a" * 500, 10, 7
JOB_PERIOD_SECONDS, IDLE_SECONDS = 1, 22
OUTPUT = "data/program/output.log"
PEERS = {
    "healing": "a start and the writes",
    "`exec`": "the command and a start",
    "`logs`": "`cat`",
    "`export`": "a start, the writes and `cp -r`",
    "`doctor determinism --pause 0`": "a start and the writes",
}
HEALING, EXEC, LOGS, EXPORT, DOCTOR = PEERS

# For each task, its seconds and those of its peer.
Times = dict[str, tuple[float, float]]


def timed(action: Callable[[], object]) -> float:
    began = time.perf_counter()
    action()
    return time.perf_counter() - began


def time_command(cluster: Cluster, line: str) -> float:
    command, work = shlex.split(line), cluster.work
    return timed(lambda: subprocess.run(command, cwd=work, stdout=subprocess.DEVNULL, check=True))


def write(port: int, count: int) -> None:
    for _ in range(count):
        if (status := call(port, "POST", "/notes", BODY.encode())[0]) != 204:
            raise RuntimeError(f"a write got {status}")


def time_alone(cluster: Cluster, count: int) -> tuple[float, float]:
    """Returns the seconds that the program alone needs to start, and then for the writes."""
    port, folder = cluster.port + ALONE_OFFSET, cluster.work / "alone"
    folder.mkdir()

    def listens(_replica: Replica) -> bool:
        with contextlib.suppress(ConnectionError):
            return call(port, "GET", "/")[0] == 204
        return False

    command, environment = [sys.executable, str(JOURNAL)], {**os.environ, "PORT": str(port)}
    with open(cluster.work / "alone.log", "w") as log:
        process = subprocess.Popen(command, cwd=folder, env=environment, stdout=log)
    with process:
        try:
            start = timed(lambda: cluster.wait("the program alone", listens, 10, 0.002))
            return start, timed(lambda: write(port, count))
        finally:
            process.terminate()


def descendants(pid: int) -> list[int]:
    lists = Path(f"/proc/{pid}/task").glob("*/children")
    children = [int(child) for path in lists for child in path.read_text().split()]
    return children + [it for child in children for it in descendants(child)]


def heal(cluster: Cluster) -> None:
    """Kills the last replica's instance, and waits until its successor is in step."""
    victim = cluster.replicas[3]
    os.kill(descendants(victim.process.pid)[-1], signal.SIGKILL)
    for in_step in [0, 1]:
        deadline = time.monotonic() + 60
        while victim.metric("copy_in_step") != in_step:
            if time.monotonic() > deadline:
                raise TimeoutError(f"r3 waited 60 s for copy_in_step {in_step}")
            time.sleep(0.01)


def measure(binary: str, port: int, count: int, is_baseline: bool = False) -> Times:
    with temporary_cluster(binary, port, PROGRAM, [JOURNAL]) as cluster:
        cluster.create()
        with ThreadPoolExecutor(CLIENTS) as pool:
            list(pool.map(write, [port] * CLIENTS, [count // CLIENTS] * CLIENTS))
        start, writes = time_alone(cluster, count)
        times = {HEALING: (timed(lambda: heal(cluster)), start + writes)}
        if not is_baseline:
            config = "--config cluster/r0/quorate.toml"
            logs = time_command(cluster, f"{shlex.quote(binary)} logs {config}")
            times[LOGS] = logs, time_command(cluster, f"cat cluster/r0/{OUTPUT}")
            export = timed(lambda: cluster.run(f"export --to export {config}"))
            times[EXPORT] = export, start + writes + time_command(cluster, "cp -r alone copy")
            if (cluster.work / "export/work/journal").stat().st_size != count * len(BODY):
                raise RuntimeError("the export lacks writes")
            votes = [f"exec --config cluster/r{n}/quorate.toml -- wc -c journal" for n in range(3)]
            voting = timed(lambda: list(map(cluster.run, votes)))
            command = time_command(cluster, "wc -c alone/journal")
            times[EXEC] = voting + timed(cluster.wait_until_serving), command + start
        cluster.stop()
        request = json.dumps({"method": "POST", "path": "/notes", "body": BODY})
        (cluster.work / "requests.jsonl").write_text(f"{request}\n" * count)
        line = f"doctor determinism {PROGRAM} --replay requests.jsonl --pause 0"
        return {**times, DOCTOR: (timed(lambda: cluster.run(line)), start + writes)}


def measure_lateness(binary: str, port: int) -> float:
    """Returns the most seconds between a job's time and its output, while nobody visits."""
    program = f"{PROGRAM[:-1]} {JOB_PERIOD_SECONDS}' --agree trace,namespaces,timers"
    with temporary_cluster(binary, port, program, [JOURNAL]) as cluster:
        cluster.create()
        write(port, 1)  # A version without a request gets no ticks.
        began = time.time()
        lateness: dict[float, float] = {}
        while time.time() < began + IDLE_SECONDS:
            output = (cluster.folder(0) / OUTPUT).read_text()
            for due in map(float, re.findall(r"job (\S+)\n", output)):
                lateness.setdefault(due, time.time() - due)
            time.sleep(0.05)
        if max(lateness, default=0) < began:
            raise RuntimeError("no job ran")
        return max(seconds for due, seconds in lateness.items() if due >= began)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("quorate", type=Path)
    parser.add_argument("--baseline", type=Path, metavar="QUORATE")
    parser.add_argument("--port", type=int, default=17400)
    options = parser.parse_args()
    binary, port = str(options.quorate.resolve()), options.port
    new = [measure(binary, port, count) for count in SIZES]
    old: list[Times] = []
    if options.baseline:
        old = [measure(str(options.baseline.resolve()), port, count, True) for count in SIZES]
    sizes = " | ".join(f"s, {count:,} writes" for count in SIZES)
    print(f"| task | {sizes} | ratio | peer | / the peer's | / the baseline's |")
    print("|---|---:|---:|---:|---|---:|---:|")
    for task, peer in PEERS.items():
        usual, large = (times[task][0] for times in new)
        to_peer = ", ".join(f"{times[task][0] / times[task][1]:.1f}" for times in new)
        to_old = ", ".join(f"{a[task][0] / b[task][0]:.2f}" for a, b in zip(new, old) if task in b)
        seconds = f"{usual:.3f} | {large:.3f} | {large / usual:.1f}"
        print(f"| {task} | {seconds} | {peer} | {to_peer} | {to_old} |")
    print(f"| an idle timer's longest delay | {measure_lateness(binary, port):.1f} | | | | | |")


if __name__ == "__main__":
    main()
