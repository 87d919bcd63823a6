#!/usr/bin/env python3
"""Measures the share of a busy Flask service's time that goes to rehearsals.

Four replicas with default settings run `programs/accounts.py`, which needs Flask in this
interpreter. Clients log in, read and write without a pause. The measurement begins after ten
checkpoints. The interval is far shorter than usual, so that those take minutes.

A replica rehearses while it has a thread named `rehearsal`. The processor time of a rehearsal is
that of this thread and of its scratch instances, sampled from /proc. That misses their last 50 ms,
and the threads that copy this small state. The whole is that of the replicas and all instances.

After a rehearsal, a replica may skip them for nine times as long. So a short run sees only a few,
and its shares vary widely. Raise --seconds for a steadier figure.
"""

from __future__ import annotations

import argparse
import contextlib
import http.client
import importlib.util
import json
import os
import random
import shlex
import signal
import sys
import tempfile
import threading
import time
from concurrent.futures import Future, ThreadPoolExecutor
from pathlib import Path
from statistics import mean
from typing import Any, Callable

from cluster import PROGRAMS, WAIT_SECONDS_MAX, Cluster, Replica, temporary_cluster
from state import executable, positive, print_ratio, print_row

CLIENTS = 8
SAMPLE_SECONDS = 0.05
# Without a checkpoint for this long, the run fails. The first may need three rehearsals.
CHECKPOINT_SECONDS_MAX = 1200


class Customer:
    """One user with a connection and a session."""

    def __init__(self, number: int, port: int) -> None:
        self.random = random.Random(number)
        self.connection = http.client.HTTPConnection("127.0.0.1", port, timeout=WAIT_SECONDS_MAX)
        self.headers = {"Content-Type": "application/json"}
        self.account = {"name": f"customer{number}", "password": self.word()}
        self.orders: list[int] = []
        self.requests = 0

    def word(self) -> str:
        return "".join(self.random.choices("abcdefghijklmnopqrstuvwxyz", k=12))

    def send(self, method: str, path: str, body: object = None, status: int = 200) -> bytes:
        self.connection.request(method, path, json.dumps(body) if body else None, self.headers)
        response = self.connection.getresponse()
        text = response.read()
        if response.status != status:
            raise RuntimeError(f"{method} {path}: {response.status} {text!r}")
        if cookie := response.getheader("Set-Cookie"):
            self.headers["Cookie"] = cookie.partition(";")[0]
        self.requests += 1
        return text

    def log_in(self) -> None:
        self.headers.pop("Cookie", None)
        if self.random.random() < 0.2:
            self.send("POST", "/login", {**self.account, "password": self.word()}, 401)
        self.send("POST", "/login", self.account)

    def order(self) -> None:
        order = {"product": self.random.choice(["tea", "coffee", "cocoa"]), "note": self.word()}
        self.orders.append(json.loads(self.send("POST", "/orders", order, 201))["id"])

    def recent_order(self) -> str:
        return f"/orders/{self.random.choice(self.orders[-20:])}"

    def shop(self, done: threading.Event) -> None:
        percentages: dict[Callable[[], Any], int] = {
            self.log_in: 2,
            self.order: 20,
            lambda: self.send("PUT", self.recent_order(), {"note": self.word()}): 8,
            lambda: self.send("GET", "/products"): 20,
            lambda: self.send("GET", "/orders"): 25,
            lambda: self.send("GET", self.recent_order()): 25,
        }
        with contextlib.closing(self.connection):
            self.send("POST", "/users", self.account, 201)
            self.log_in()
            self.order()
            while not done.is_set():
                self.random.choices(list(percentages), list(percentages.values()))[0]()


def read(path: str) -> str:
    """Returns nothing for a thread or a process that has ended."""
    with contextlib.suppress(FileNotFoundError, ProcessLookupError), open(path) as file:
        return file.read()
    return ""


def threads_of(process: str) -> list[str]:
    with contextlib.suppress(FileNotFoundError, ProcessLookupError):
        return [f"/proc/{process}/task/{name}" for name in os.listdir(f"/proc/{process}/task")]
    return []


def ticks(folder: str) -> list[int]:
    """Returns the time in user and in system mode, and then both for reaped children."""
    return [int(count) for count in read(f"{folder}/stat").rpartition(")")[2].split()[11:15]]


def tree_ticks(process: str) -> int:
    """Returns the processor time of a process and of all its descendants."""
    own = sum(ticks(f"/proc/{process}"))
    children = (child for it in threads_of(process) for child in read(f"{it}/children").split())
    return own + sum(map(tree_ticks, children))


class Meter:
    """Follows one replica's rehearsals from now on."""

    def __init__(self, replica: Replica) -> None:
        self.process = str(replica.process.pid)
        self.sampled_at = time.monotonic()
        self.rehearsing_seconds = 0.0
        self.rehearsals: set[str] = set()
        self.ticks_by_task: dict[str, int] = {}
        self.sample()
        self.rehearsal_ticks_before = sum(self.ticks_by_task.values())
        self.all_ticks_before = tree_ticks(self.process)

    def sample(self) -> None:
        threads = [it for it in threads_of(self.process) if read(f"{it}/comm") == "rehearsal\n"]
        for thread in threads:
            found = {child: tree_ticks(child) for child in read(f"{thread}/children").split()}
            found[thread] = sum(ticks(thread)[:2])
            for task, count in found.items():
                self.ticks_by_task[task] = max(count, self.ticks_by_task.get(task, 0))
        now = time.monotonic()
        if threads:
            # The first thread lasts for the whole rehearsal. Those that it starts inherit its name.
            self.rehearsals.add(threads[0])
            self.rehearsing_seconds += now - self.sampled_at
        self.sampled_at = now

    def processor_seconds(self) -> tuple[float, float]:
        """Returns the time of the rehearsals, and the whole."""
        rehearsing = sum(self.ticks_by_task.values()) - self.rehearsal_ticks_before
        whole = tree_ticks(self.process) - self.all_ticks_before
        return rehearsing / os.sysconf("SC_CLK_TCK"), whole / os.sysconf("SC_CLK_TCK")


def count_checkpoints(cluster: Cluster) -> int:
    return cluster.replicas[0].log.read_text().count("program at a checkpoint")


def check(cluster: Cluster, clients: list[Future[None]]) -> None:
    for client in clients:
        if client.done():
            client.result()
    if any(replica.metric("checkpoint_held") for replica in cluster.replicas.values()):
        raise RuntimeError("a checkpoint is held")


def warm_up(cluster: Cluster, clients: list[Future[None]], checkpoints: int) -> None:
    for number in range(checkpoints):
        deadline = time.monotonic() + CHECKPOINT_SECONDS_MAX
        while count_checkpoints(cluster) <= number:
            check(cluster, clients)
            if time.monotonic() > deadline:
                raise TimeoutError(f"checkpoint {number + 1} did not come")
            time.sleep(0.5)


def measure(
    cluster: Cluster, customers: list[Customer], clients: list[Future[None]], seconds: int
) -> None:
    checkpoints = -count_checkpoints(cluster)
    requests = -sum(customer.requests for customer in customers)
    meters = [Meter(replica) for replica in cluster.replicas.values()]
    began = time.monotonic()
    for second in range(seconds):
        while time.monotonic() < began + second + 1:
            time.sleep(SAMPLE_SECONDS)
            for meter in meters:
                meter.sample()
        check(cluster, clients)
    elapsed = time.monotonic() - began
    rehearsing, whole = map(sum, zip(*(meter.processor_seconds() for meter in meters)))
    checkpoints += count_checkpoints(cluster)
    requests += sum(customer.requests for customer in customers)
    if not checkpoints:
        raise RuntimeError("no checkpoint was measured; raise --seconds")

    walls = [meter.rehearsing_seconds for meter in meters]
    rehearsals = sum(len(meter.rehearsals) for meter in meters) / len(meters)
    print_row("ratio", "measured", "goal", "from")
    print("|---|---:|---:|---|")
    print_ratio("rehearsals' processor time / the whole", rehearsing, whole, "s")
    print_ratio("a replica's time in rehearsals / wall time", mean(walls), elapsed, "s", "0.1")
    print_ratio("the same at the replica with the most", max(walls), elapsed, "s")
    print_ratio("a replica's rehearsals / checkpoints", rehearsals, checkpoints, "")
    print_ratio("requests per second", requests, elapsed, "s")


def main() -> None:
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    add = parser.add_argument
    add("--binary", type=executable, default=os.environ.get("QUORATE", "target/release/quorate"))
    add("--interval", type=positive, default=500, help="in entries [%(default)s]")
    add("--warm-up", type=positive, default=10, help="in checkpoints [%(default)s]")
    add("--seconds", type=positive, default=120, help="after the warm-up [%(default)s]")
    add("--work", type=Path, default=tempfile.gettempdir())
    add("--port", type=positive, default=7400)
    options = parser.parse_args()
    if not importlib.util.find_spec("flask"):
        sys.exit("not tried: install examples/services/flask/requirements.txt")
    if not Path("/proc/thread-self/children").exists():
        sys.exit("not tried: this kernel does not list a thread's children")
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(1))
    line = f"{shlex.quote(sys.executable)} -m flask --app accounts run --port {{port}}"
    program, files = f"--files app --run {shlex.quote(line)}", [PROGRAMS / "accounts.py"]
    with temporary_cluster(options.binary, options.port, program, files, options.work) as cluster:
        cluster.create(f"--checkpoint-entries {options.interval}")
        ports = [replica.port for replica in cluster.replicas.values()]
        customers = [Customer(number, ports[number % len(ports)]) for number in range(CLIENTS)]
        done = threading.Event()
        with ThreadPoolExecutor(CLIENTS) as pool:
            clients = [pool.submit(customer.shop, done) for customer in customers]
            try:
                warm_up(cluster, clients, options.warm_up)
                measure(cluster, customers, clients, options.seconds)
            finally:
                done.set()


if __name__ == "__main__":
    main()
