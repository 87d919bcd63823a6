"""Times each kind of request through each interface, with a small and a large body.

It needs Node and httpx. Each round has a new cluster of `programs/pages.py`, and one client.
"""

from __future__ import annotations

import argparse
import contextlib
import dataclasses
import http.client
import itertools
import json
import operator
import os
import subprocess
import sys
import time
from collections import defaultdict
from pathlib import Path
from statistics import median
from typing import Callable, Iterator

from cluster import MB, POLICY, PROGRAMS, Cluster, temporary_cluster

PROGRAM = f"--files app --run 'exec {sys.executable} pages.py' --read-route '/files/*'"
PAGES, CLIENTS = PROGRAMS / "pages.py", PROGRAMS.parent / "clients"
# The ports of the program alone, of a proxy, and of a proxy that reads without ordering.
OFFSETS = [7, 8, 9]
SAVED_EXCHANGES = 400
LIBRARIES = ["Python", "JavaScript"]
INTERFACES = ["alone", "gateway", "proxy", "CLI", *LIBRARIES]
VERIFICATIONS = {"verifying, with the policy's text": False, "verifying, with a parsed one": True}

# For each row and interface, the seconds in each round.
Times = dict[tuple[str, str], list[float]]


@dataclasses.dataclass
class Job:
    name: str
    path: str
    count: int
    upload: int = 0
    read: str | None = None


JOBS = [
    Job("upload, 2 kB", "/upload", 30, upload=2_000),
    Job("file, 2 kB", "/files/2000", 30),
    Job("`current` read, 2 kB", "/files/2000", 30, read="current"),
    Job("compressed page, 2 kB", "/pages/2000", 30),
    Job("upload, 10 MB", "/upload", 2, upload=10 * MB),
    Job("file, 10 MB", f"/files/{10 * MB}", 2),
    Job("`current` read, 10 MB", f"/files/{10 * MB}", 6, read="current"),
    # A gateway compresses at most 8 MiB.
    Job("compressed page, 8 MB", f"/pages/{8 * MB}", 2),
]


@dataclasses.dataclass
class Build:
    binary: Path
    checkout: Path
    port: int
    times: Times = dataclasses.field(default_factory=lambda: defaultdict(list))


def seconds_per_call(job: Job, call: Callable[[], object]) -> float:
    call()
    began = time.perf_counter()
    for _ in range(job.count):
        call()
    return (time.perf_counter() - began) / job.count


def time_http(port: int, job: Job) -> float:
    method, body = ("POST", os.urandom(job.upload)) if job.upload else ("GET", None)
    headers = {"Quorate-Read": job.read} if job.read else {}
    if job.path.startswith("/pages/"):
        headers = {"Accept-Encoding": "gzip", "Sec-Fetch-Dest": "document"}

    def call() -> None:
        connection.request(method, job.path, body, headers)
        response = connection.getresponse()
        if not response.read() or response.status != 200:
            raise RuntimeError(f"{job.name} got {response.status}")

    with contextlib.closing(http.client.HTTPConnection("127.0.0.1", port)) as connection:
        return seconds_per_call(job, call)


def curl(cluster: Cluster, options: str, path: str) -> None:
    command = [cluster.binary, *f"curl {POLICY} {options} {cluster.url(1)}{path}".split()]
    subprocess.run(command, cwd=cluster.work, capture_output=True, check=True)


def time_cli(cluster: Cluster, job: Job) -> float:
    (cluster.work / "body").write_bytes(os.urandom(job.upload))
    options = "--data-binary @body" if job.upload else f"--read {job.read}" if job.read else ""
    return seconds_per_call(job, lambda: curl(cluster, options, job.path))


def time_library(name: str, checkout: Path, work: Path, job: dict[str, object]) -> float:
    command = {
        "Python": [sys.executable, str(CLIENTS / "timed.py")],
        "JavaScript": ["node", str(CLIENTS / "timed.mjs"), str(checkout)],
    }[name]
    command += ["cluster/policy.txt", json.dumps(job)]
    environment = {**os.environ, "PYTHONPATH": str(checkout / "clients/python/src")}
    return float(subprocess.check_output(command, cwd=work, env=environment))


@contextlib.contextmanager
def server(cluster: Cluster, port: int, command: list[str]) -> Iterator[None]:
    environment = {**os.environ, "PORT": str(port)}
    with open(cluster.work / f"cluster/{port}.log", "w") as log:
        process = subprocess.Popen(
            command, cwd=cluster.work, env=environment, stdout=log, stderr=log
        )

    def listens(_replica: object) -> bool:
        with contextlib.suppress(ConnectionError):
            return time_http(port, Job("a probe", "/files/1", 1)) > 0
        return False

    with process:
        try:
            cluster.wait(f"a server on port {port}", listens, seconds=10)
            yield
        finally:
            process.terminate()


@contextlib.contextmanager
def site(build: Build) -> Iterator[Cluster]:
    """Starts a cluster, its two proxies, and the program alone."""
    binary = str(build.binary)
    with contextlib.ExitStack() as stack:
        cluster = stack.enter_context(temporary_cluster(binary, build.port, PROGRAM, [PAGES]))
        cluster.create("--call-timeout 60000")
        alone, proxy, reading = (build.port + it for it in OFFSETS)
        line = [binary, *f"proxy {POLICY} {cluster.url(1)} --listen".split()]
        for port, command in [
            (alone, [sys.executable, str(PAGES)]),
            (proxy, [*line, f"127.0.0.1:{proxy}"]),
            (reading, [*line, f"127.0.0.1:{reading}", "--read=current"]),
        ]:
            stack.enter_context(server(cluster, port, command))
        yield cluster


def time_request(interface: str, job: Job, build: Build, cluster: Cluster) -> float:
    if interface == "CLI":
        return time_cli(cluster, job)
    if interface in LIBRARIES:
        request = {**dataclasses.asdict(job), "gateway": cluster.url(1)}
        return time_library(interface, build.checkout, cluster.work, request)
    alone, proxy, reading = OFFSETS
    offsets = {"alone": alone, "gateway": 1, "proxy": reading if job.read else proxy}
    return time_http(cluster.port + offsets[interface], job)


def measure_requests(builds: list[Build], round_number: int) -> None:
    """The builds take turns in each cell, because a machine's speed drifts."""
    with contextlib.ExitStack() as stack:
        turns = [(build, stack.enter_context(site(build))) for build in builds]
        for job, interface in itertools.product(JOBS, INTERFACES):
            for build, cluster in turns[:: (-1) ** round_number]:
                seconds = time_request(interface, job, build, cluster)
                build.times[job.name, interface].append(seconds)


def measure_verification(builds: list[Build], rounds: int) -> None:
    """Each saved exchange has a log head of its own, so no signature repeats."""
    folders = [f"saved-{number}" for number in range(SAVED_EXCHANGES)]
    with temporary_cluster(str(builds[0].binary), builds[0].port) as cluster:
        cluster.create()
        for folder in folders:
            curl(cluster, f"--save {folder} -X PUT -d {'a' * 512}", f"/kv/{folder}")
        cluster.stop()
        for number, row, library in itertools.product(range(rounds), VERIFICATIONS, LIBRARIES):
            job = {"folders": folders, "is_parsed": VERIFICATIONS[row]}
            for build in builds[:: (-1) ** number]:
                seconds = time_library(library, build.checkout, cluster.work, job)
                build.times[row, library].append(seconds)


def print_table(title: str, times: Times, factor: int) -> None:
    print(f"\n| {title} | {' | '.join(INTERFACES)} |\n|---|{'---:|' * len(INTERFACES)}")
    cells: dict[str, dict[str, str]] = defaultdict(dict)
    for (row, interface), rounds in times.items():
        cells[row][interface] = f"{float(f'{factor * median(rounds):.2g}'):g}"
    for row, values in cells.items():
        print(f"| {row} | {' | '.join(values.get(name, '') for name in INTERFACES)} |")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("quorate", type=Path)
    parser.add_argument("--baseline", type=Path, nargs=2, metavar=("QUORATE", "CHECKOUT"))
    parser.add_argument("--rounds", type=int, default=5)
    parser.add_argument("--port", type=int, default=17400)
    options = parser.parse_args()
    builds = [Build(options.quorate.resolve(), PROGRAMS.parents[1], options.port)]
    if options.baseline:
        binary, checkout = options.baseline
        builds.append(Build(binary.resolve(), checkout.resolve(), options.port + 10))
    for number in range(options.rounds):
        measure_requests(builds, number)
    measure_verification(builds, options.rounds)
    new, old = builds[0].times, builds[-1].times
    print_table("ms", new, 1000)
    if options.baseline:
        ratios = {cell: list(map(operator.truediv, new[cell], old[cell])) for cell in new}
        print_table("time / the baseline's", ratios, 1)


if __name__ == "__main__":
    main()
