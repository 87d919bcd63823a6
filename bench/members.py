"""Changes the members of four replicas, under verified writes and without load.

A pause is the longest time that a connection waits between two responses. No write is retried,
and any error fails the run. QUORATE names the binary; otherwise the profile `release` is built.
"""

from __future__ import annotations

import argparse
import contextlib
import os
import shutil
import signal
import subprocess
import sys
import threading
import time
from collections import Counter
from concurrent.futures import Future, ThreadPoolExecutor
from functools import partial
from pathlib import Path
from typing import Any, Callable, Iterable, Iterator

from cluster import POLICY, PROGRAMS, Cluster, Replica, temporary_cluster

VIEW_TIMEOUT_MS = 800
WAIT_SECONDS_MAX = 180
# No change touches this replica. It takes the load, and its resources are measured.
STAYING = 3
PARTS = ["kv", "program", "resources"]
PROGRAM = "--files app --run 'python3 counter.py'"


class Membership:
    """Changes the members of a cluster. `members` has the folder's number for each id."""

    def __init__(self, cluster: Cluster) -> None:
        self.cluster = cluster
        self.members = list(cluster.replicas)
        self.next_number = len(self.members)
        self.epoch = 0

    def is_in_epoch(self, replica: Replica) -> bool:
        status = self.cluster.run(f"status http://127.0.0.1:{replica.port}", check=False)
        return bool(status.get("ready") and status.get("epoch") == self.epoch)

    def admit(self, change: str) -> int:
        number = self.next_number
        self.next_number += 1
        self.cluster.admit(number, change, STAYING)
        return number

    def change(self, change: str) -> None:
        """Returns once the next members are ready, and a removed one has exited."""
        kind, _, replica = change.partition(" r")
        before = set(self.members)
        if kind == "rotate":
            self.cluster.agree(kind, self.members[int(replica)])
        elif kind == "replace":
            self.members[int(replica)] = self.admit(change)
        elif kind == "add":
            self.members.append(self.admit(change))
        else:
            self.cluster.agree(change, STAYING)
        if kind == "remove":
            self.members[int(replica)] = self.members[-1]
            self.members.pop()
        self.epoch += 1
        retiring = {number: self.cluster.replicas[number] for number in before - set(self.members)}
        self.cluster.wait(
            f"epoch {self.epoch}",
            lambda replica: replica in retiring.values() or self.is_in_epoch(replica),
            WAIT_SECONDS_MAX,
            pause_seconds=0.25,
        )
        for number, member in retiring.items():
            if member.process.wait(WAIT_SECONDS_MAX):
                raise RuntimeError(f"cluster/r{number} failed while it retired")
            del self.cluster.replicas[number]


@contextlib.contextmanager
def running(
    binary: str, port: int, program: str = "", files: Iterable[Path] = ()
) -> Iterator[Cluster]:
    with temporary_cluster(binary, port, program, files) as cluster:
        cluster.create()
        yield cluster


def bench(cluster: Cluster, load: str) -> dict[str, Any]:
    line = f"bench --target {cluster.url(STAYING)} {POLICY} --warm-up 0s {load}"
    report = cluster.run(line, check=False)
    if "requests" not in report:
        raise RuntimeError(f"{line}: no report: {report}")
    return dict(report)


def fill(cluster: Cluster, keys: int) -> None:
    while keys > 0:
        report = bench(cluster, f"-c 200 -d 1s --rate {min(keys, 20_000)} --payload 64")
        if not report["requests"] or set(report["statuses"]) - {"200", "201", "204"}:
            raise RuntimeError(f"cannot store keys: {report}")
        keys -= report["requests"]


def under_load(cluster: Cluster, load: str, action: Callable[[], None]) -> list[dict[str, Any]]:
    """Returns the reports of short runs of `quorate bench`, which overlap to miss no pause."""
    done = threading.Event()
    runs: list[Future[dict[str, Any]]] = []
    with ThreadPoolExecutor(16) as pool:
        def write() -> None:
            while not done.is_set():
                runs.append(pool.submit(bench, cluster, f"--verify -c 2 -d 2s {load}"))
                done.wait(1)

        writer = pool.submit(write)
        try:
            time.sleep(1)
            action()
        finally:
            done.set()
            writer.result()
    return [it.result() for it in runs]


def print_row(*cells: object) -> None:
    print("|", " | ".join(map(str, cells)), "|", flush=True)


def print_header(title: str, *cells: str) -> None:
    print(f"\n{title}\n")
    print_row(*cells)
    print("|---|" + "---:|" * (len(cells) - 1))


def measure_pauses(cluster: Cluster, title: str, load: str, seconds: int) -> int:
    """Prints one table, and returns the number of errors."""
    print_header(
        f"{title}; r0 is each epoch's first primary",
        "change", "writes", "errors", "longest pause", "/ view timeout", "/ no change",
    )
    changes = ["renew", "rotate r1", "rotate r0", "replace r2", "replace r0", "add", "remove r1"]
    membership = Membership(cluster)
    steps = {"none": partial(time.sleep, seconds)}
    steps.update({it: partial(membership.change, it) for it in changes})
    # A program may still be starting, which would count as a pause without a change.
    bench(cluster, f"-c 2 -d 2s {load}")
    baseline, failed = 0.0, 0
    for name, action in steps.items():
        reports = under_load(cluster, load, action)
        errors: Counter[str] = Counter()
        for report in reports:
            errors.update(report["errors"])
            errors.update({it: n for it, n in report["statuses"].items() if int(it) >= 300})
        pause = max(it["latency_ms"]["max"] for it in reports)
        baseline = baseline or max(pause, 0.001)
        failed += sum(errors.values())
        print_row(
            name, sum(it["requests"] for it in reports), dict(errors) or 0,
            f"{pause:.0f} ms", f"{pause / VIEW_TIMEOUT_MS:.2f}", f"{pause / baseline:.1f}",
        )
    return failed


def resources(cluster: Cluster) -> dict[str, int]:
    # Idle threads of the runtime's blocking pool end after ten seconds.
    time.sleep(12)
    process = Path(f"/proc/{cluster.replicas[STAYING].process.pid}")
    status = dict(it.split(":", 1) for it in (process / "status").read_text().splitlines())
    return {
        "resident memory, KiB": int(status["VmRSS"].split()[0]),
        "threads": int(status["Threads"]),
        "descriptors": len(list((process / "fd").iterdir())),
    }


def measure_resources(cluster: Cluster, keys: int, count: int) -> None:
    fill(cluster, keys)
    membership = Membership(cluster)
    changes = ["renew", "rotate r1", "replace r0", "add", "remove r1"] * (count // 5)
    membership.change(changes[0])
    first = resources(cluster)
    for change in changes[1:]:
        membership.change(change)
    title = f"a replica that stays, with {keys:,} keys and no load"
    print_header(title, "resource", "after 1 change", f"after {count}", "ratio")
    for name, last in resources(cluster).items():
        print_row(name, first[name], last, f"{last / first[name]:.2f}")


def numbers(text: str) -> list[int]:
    return [int(it) for it in text.split(",")]


def parse_options() -> argparse.Namespace:
    parser = argparse.ArgumentParser(
        "bench/members.sh", description=__doc__,
        formatter_class=argparse.ArgumentDefaultsHelpFormatter,
    )
    add = parser.add_argument
    add("--port", type=int, default=7400, help="the first of 300 ports")
    add("--only", default=",".join(PARTS), help="the parts to run")
    add("--keys", type=numbers, default="10000", help="the sizes of kv, such as 10000,1000000")
    add("--seconds", type=int, default=10, help="how long to measure without a change")
    add("--changes", type=int, default=20, help="how many changes the part `resources` makes")
    options = parser.parse_args()
    options.only = options.only.split(",")
    if set(options.only) - set(PARTS):
        parser.error(f"--only takes {', '.join(PARTS)}")
    if options.changes not in range(5, 201, 5):
        parser.error("--changes takes a multiple of 5, up to 200")
    return options


def find_binary() -> str:
    name = os.environ.get("QUORATE")
    if not name:
        build = ["cargo", "build", "--release", "--locked", "--package", "quorate-cli"]
        subprocess.run(build, check=True)
        name = os.environ.get("CARGO_TARGET_DIR", "target") + "/release/quorate"
    return os.path.abspath(shutil.which(name) or sys.exit(f"members.sh: cannot run {name}"))


def main() -> None:
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(1))
    options, failed = parse_options(), 0
    binary = find_binary()
    for keys in options.keys if "kv" in options.only else []:
        with running(binary, options.port) as cluster:
            fill(cluster, keys)
            failed += measure_pauses(cluster, f"kv, {keys:,} keys", "--keys 100", options.seconds)
    if "program" in options.only:
        with running(binary, options.port, PROGRAM, [PROGRAMS / "counter.py"]) as cluster:
            # Each GET is ordered, and raises the counter.
            load = "--method GET --path / --payload 0"
            failed += measure_pauses(cluster, "a counter in Python", load, options.seconds)
    if "resources" in options.only:
        with running(binary, options.port) as cluster:
            measure_resources(cluster, options.keys[0], options.changes)
    sys.exit(f"members.sh: {failed} writes failed" if failed else 0)


if __name__ == "__main__":
    main()
