"""Measures what a large state costs a replica, and prints each ratio as soon as it is known.

    sqlite      checkpoints at each size; a restore, a restart and a new member at the largest
    uploads     checkpoints of 40 files per MB, at the largest size
    differing   seven checkpoints that differ between replicas, at the smallest size
    kv          the memory for a backup and a restart, at the largest size
    pruning     the blocks that remain of one client's pruned requests
    doctor      whether the doctor's command has checkpoints

S is the state's size. The goals hold for 50 and 500 MB on ext4, unless a row names XFS. A missed
goal does not fail the run. The figures of each checkpoint go to standard error.

To save time, only three of four replicas run, except in `pruning`, and the 500 inserts between
two checkpoints take 20 requests. The work folder needs about 20 times the largest size.
The programs run under edition 3, whose checkpoints come at a known entry and have no rehearsal.
`rehearsals.py` measures those.

Bytes are those of system calls. They include what `copy_file_range` clones, and the few MB that
the program moved since the last checkpoint, because Linux adds a reaped child to its parent.
Processor time is the replica's alone. That of a pause includes any hashing that overlaps it.
"""

from __future__ import annotations

import argparse
import contextlib
import os
import re
import shlex
import shutil
import signal
import subprocess
import sys
import tempfile
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from statistics import mean
from typing import Any, Callable, Iterator, NamedTuple

from cluster import MB, PROGRAMS, Cluster, Replica, call, temporary_cluster

RETIRE_SECONDS_MAX = 10
# A program's request and its outcome have one entry each.
ENTRIES_PER_REQUEST = 2
INTERVAL_REQUESTS = 20
INTERVAL_ENTRIES = INTERVAL_REQUESTS * ENTRIES_PER_REQUEST
INTERVAL_INSERTS = 500
FILL_REQUESTS = 10
ITEM_KB = {"orders": 100, "uploads": 25}
VALUE_BYTES = 100_000
PRUNING_REQUESTS = 2_000
# The primary takes the requests, and never restarts.
PRIMARY, MEASURED, JOINING = 0, 1, 4
# Without these settings, pruning begins only after hundreds of thousands of entries.
PRUNE_EARLY = """
[log]
keep_bytes = 65536
keep_entries = 10
[snapshots]
every_bytes = 65536
install_lag = 10
"""


class Cost(NamedTuple):
    """What one checkpoint and the inserts before it cost."""

    state_mb: float
    read_mb: float
    written_mb: float
    dirtied_mb: float
    memory_mb: float
    processor_seconds: float
    pause_processor_seconds: float
    client_pause_seconds: float


def insert(cluster: Cluster, requests: int) -> float:
    """Returns the longest wait for a response."""
    path = f"/orders?count={INTERVAL_INSERTS // INTERVAL_REQUESTS}"
    return max((cluster.write("POST", path) for _ in range(requests)), default=0)


def fill(cluster: Cluster, kind: str, size_mb: int) -> None:
    count = size_mb * 1000 // ITEM_KB[kind] // FILL_REQUESTS
    for _ in range(FILL_REQUESTS):
        cluster.write("POST", f"/{kind}?count={count}&kb={ITEM_KB[kind]}")


def program_options(*arguments: str) -> str:
    line = shlex.join([sys.executable, "-S", "orders.py", *arguments])
    return f"--files app --run {shlex.quote(line)}"


@contextlib.contextmanager
def running(
    options: argparse.Namespace, binary: str, program: str = "", count: int = 3, settings: str = ""
) -> Iterator[Cluster]:
    rules = ""
    edition = None
    if program:
        # One request of the fill writes a tenth of the state.
        rules = f"--checkpoint-entries {options.interval} --call-timeout 60000"
        if binary == options.binary:
            edition = options.edition
    files = [PROGRAMS / "orders.py"]
    with temporary_cluster(binary, options.port, program, files, options.work) as cluster:
        cluster.create(rules, count, settings, edition)
        yield cluster


def print_row(*cells: str) -> None:
    print("|", " | ".join(cells), "|", flush=True)


def print_ratio(name: str, value: float, divisor: float, unit: str, goal: str = "") -> None:
    ratio = f"{value / divisor:.3f}" if divisor else "none"
    print_row(name, ratio, goal, f"{round(value, 2):g} / {round(divisor, 2):g} {unit}")


def take_checkpoint(cluster: Cluster) -> Cost:
    """Inserts until the next checkpoint, and waits for its work in the background."""
    measured = cluster.replicas[MEASURED]
    before = {name: measured.io_mb(name) for name in ("rchar", "wchar", "write_bytes")}
    processor_before = measured.processor_seconds()
    entry, calls = measured.newest_state(), measured.metric("copy_calls_total")
    requests = int(cluster.replicas[PRIMARY].metric("entries_total")) // ENTRIES_PER_REQUEST
    remaining = INTERVAL_REQUESTS - requests % INTERVAL_REQUESTS
    insert(cluster, remaining - 2)
    pause_began = measured.processor_seconds()
    # These requests surround the checkpoint.
    client_pause = insert(cluster, 3)
    cluster.wait("the next call", lambda _: measured.metric("copy_calls_total") > calls + remaining)
    pause_ended = measured.processor_seconds()
    cluster.wait("a checkpoint", lambda replica: replica.newest_state() > entry)
    # The next checkpoint reuses the third newest state. If that stays, the ratios show it.
    with contextlib.suppress(TimeoutError):
        cluster.wait("a spare", lambda replica: replica.count_states() <= 2, RETIRE_SECONDS_MAX)
    cluster.wait_until_serving()
    return Cost(
        state_mb=measured.state_mb(),
        read_mb=measured.io_mb("rchar") - before["rchar"],
        written_mb=measured.io_mb("wchar") - before["wchar"],
        dirtied_mb=measured.io_mb("write_bytes") - before["write_bytes"],
        memory_mb=measured.memory_mb("VmRSS"),
        processor_seconds=measured.processor_seconds() - processor_before,
        pause_processor_seconds=pause_ended - pause_began,
        client_pause_seconds=client_pause,
    )


def take_checkpoints(cluster: Cluster, title: str, warm_up: int, count: int) -> Cost:
    """Returns the mean cost of `count` checkpoints after the warm-up."""
    costs = []
    for number in range(warm_up + count):
        costs.append(take_checkpoint(cluster))
        figures = (f"{name}={value:.2f}" for name, value in costs[-1]._asdict().items())
        kind = "warm-up" if number < warm_up else "checkpoint"
        print(f"{title}, {kind} {number + 1}:", *figures, file=sys.stderr)
    return Cost(*map(mean, zip(*costs[warm_up:])))


def is_vouched(replica: Replica) -> bool:
    return replica.metric("checkpoint_vouched_entry") == replica.metric("checkpoint_entry")


def compare_with_peer(
    options: argparse.Namespace, title: str, kind: str, own: Cost, goal: str
) -> None:
    if not options.peer:
        return
    with running(options, options.peer, program_options()) as cluster:
        fill(cluster, kind, max(options.sizes))
        peer = take_checkpoints(cluster, f"{title}, peer", options.peer_warm_up, 2)
    name = f"{title}: processor time of the pause / the peer's"
    print_ratio(name, own.pause_processor_seconds, peer.pause_processor_seconds, "s", goal)
    name = f"{title}: processor time of the whole checkpoint / the peer's"
    print_ratio(name, own.processor_seconds, peer.processor_seconds, "s")


def measure_restore(cluster: Cluster, title: str, state_mb: float) -> None:
    measured = cluster.replicas[MEASURED]
    before = measured.io_mb("wchar")
    call(cluster.port + PRIMARY, "POST", "/crash")
    cluster.wait("the crash", lambda replica: replica.metric("copy_failures_total") > 0)
    cluster.wait_until_serving()
    insert(cluster, 1)
    written = measured.io_mb("wchar") - before
    print_ratio(f"{title}: bytes written per restore / S", written, state_mb, "MB", "0.05")


def measure_restart(cluster: Cluster, title: str, state_mb: float) -> None:
    measured = cluster.replicas[MEASURED]
    cluster.restart(MEASURED)
    written, replayed = measured.io_mb("wchar"), measured.metric("copy_calls_total")
    print_ratio(f"{title}: bytes written per restart / S", written, state_mb, "MB", "0.05")
    name = f"{title}: requests replayed at a restart / the interval"
    print_ratio(name, replayed, INTERVAL_REQUESTS, "requests", "1")


def measure_new_member(cluster: Cluster, title: str, state_mb: float) -> None:
    cluster.admit(JOINING, "replace r3", PRIMARY)
    cluster.wait_until_serving()
    cluster.wait("a state", lambda replica: replica.newest_state() > 0)
    member = cluster.replicas[JOINING]
    name = f"{title}: requests that a new member executes / the interval"
    print_ratio(name, member.metric("copy_calls_total"), INTERVAL_REQUESTS, "requests", "2")
    print_ratio(f"{title}: bytes that it writes / S", member.io_mb("wchar"), state_mb, "MB", "3.5")


def measure_sqlite(options: argparse.Namespace) -> None:
    costs, smallest = {}, min(options.sizes)
    for size in options.sizes:
        title = f"SQLite, {size} MB"
        with running(options, options.binary, program_options()) as cluster:
            fill(cluster, "orders", size)
            cost = take_checkpoints(cluster, title, options.warm_up, options.checkpoints)
            costs[size] = cost
            name = f"{title}: bytes written per checkpoint / S"
            print_ratio(name, cost.written_mb, cost.state_mb, "MB", "0.05")
            if size > smallest:
                name = f"{title}: clients' pause / that at {smallest} MB"
                pauses = cost.client_pause_seconds, costs[smallest].client_pause_seconds
                print_ratio(name, *pauses, "s", "1.5 on XFS")
                name = f"{title}: a replica's memory / that at {smallest} MB"
                print_ratio(name, cost.memory_mb, costs[smallest].memory_mb, "MB", "1.2")
            if size == max(options.sizes):
                cluster.wait("a vouched state", is_vouched)
                measure_restore(cluster, title, cost.state_mb)
                measure_restart(cluster, title, cost.state_mb)
                measure_new_member(cluster, title, cost.state_mb)
    compare_with_peer(options, title, "orders", cost, "1.0")


def measure_uploads(options: argparse.Namespace) -> None:
    size = max(options.sizes)
    title = f"{size * 1000 // ITEM_KB['uploads']:,} uploads"
    with running(options, options.binary, program_options()) as cluster:
        fill(cluster, "uploads", size)
        cost = take_checkpoints(cluster, title, options.warm_up, options.checkpoints)
        name = f"{title}: bytes written per checkpoint / S"
        print_ratio(name, cost.written_mb, cost.state_mb, "MB", "0.05")
        name = f"{title}: bytes read per checkpoint / S"
        print_ratio(name, cost.read_mb, cost.state_mb, "MB", "0.1")
    compare_with_peer(options, title, "uploads", cost, "0.4")


def allocated_bytes(path: Path) -> int:
    # A replica may be deleting the path.
    with contextlib.suppress(FileNotFoundError):
        children = path.iterdir() if path.is_dir() and not path.is_symlink() else ()
        return path.lstat().st_blocks * 512 + sum(map(allocated_bytes, children))
    return 0


def measure_differing(options: argparse.Namespace) -> None:
    size = min(options.sizes)
    title = f"differing, {size} MB"
    with running(options, options.binary, program_options("differing")) as cluster:
        fill(cluster, "orders", size)
        cost = take_checkpoints(cluster, title, 0, 7)
        measured = cluster.replicas[MEASURED]
        if measured.metric("checkpoint_vouched_entry"):
            raise RuntimeError("the checkpoints did not differ")
        used = sum(map(allocated_bytes, measured.files("program") + measured.files("versions")))
        name = f"{title}: a program's folders after seven checkpoints / S"
        print_ratio(name, used / MB, cost.state_mb, "MB", "4.2")


def backup_peak_mb(cluster: Cluster) -> float:
    config, backup = cluster.replicas[MEASURED].config, cluster.work / "backup"
    command = [cluster.binary, "snapshot", "--config", str(config), str(backup)]
    with subprocess.Popen(command, stdout=subprocess.DEVNULL) as process:
        _, status, usage = os.wait4(process.pid, 0)
    if status:
        raise RuntimeError("the backup failed")
    return usage.ru_maxrss * 1024 / MB


def measure_kv(options: argparse.Namespace) -> None:
    size = max(options.sizes)
    title, value = f"kv, {size} MB", os.urandom(VALUE_BYTES)
    with running(options, options.binary) as cluster:
        keys = range(size * MB // VALUE_BYTES)
        with ThreadPoolExecutor(8) as pool:
            list(pool.map(lambda key: cluster.write("PUT", f"/kv/{key}", value), keys))
        cluster.wait("a snapshot", lambda replica: not replica.files("snapshots/snapshot.new"))
        measured = cluster.replicas[MEASURED]
        before = measured.memory_mb("VmRSS")
        cluster.restart(MEASURED)
        cluster.write("PUT", "/kv/0", value)
        name = f"{title}: peak memory at a restart / memory before it"
        print_ratio(name, measured.memory_mb("VmHWM"), before, "MB", "1.2")
        name = f"{title}: peak memory of an audited backup / S"
        print_ratio(name, backup_peak_mb(cluster), size, "MB", "1.5")


def bytes_per_pruned_entry(path: Path, pruned: float, entries: float) -> float:
    """Leaves out the data after the file's last hole, which pruning has not reached yet."""
    start, end, length = 0, 0, path.stat().st_size
    with open(path, "rb") as file:
        while end < length:
            start = os.lseek(file.fileno(), end, os.SEEK_DATA)
            end = os.lseek(file.fileno(), start, os.SEEK_HOLE)
    if start == 0:
        # In a long log, the unused part of the last block would not matter.
        return min(allocated_bytes(path), length) / entries
    return (allocated_bytes(path) - (end - start)) / pruned


def measure_pruning(options: argparse.Namespace) -> None:
    # All replicas run, because a certificate's size depends on its signers.
    with running(options, options.binary, count=4, settings=PRUNE_EARLY) as cluster:
        for _ in range(PRUNING_REQUESTS):
            cluster.write("PUT", "/kv/order", b"tea")
        cluster.wait("pruning", lambda replica: replica.metric("log_pruned") > PRUNING_REQUESTS / 2)
        # No metric says when the space has been freed.
        time.sleep(1)
        measured = cluster.replicas[MEASURED]
        counts = measured.metric("log_pruned"), measured.metric("entries_total")
        paths = measured.files("log/*")
        left = {path.name: bytes_per_pruned_entry(path, *counts) for path in paths}
        files = ", ".join(f"{name} {size:.0f}" for name, size in left.items())
        name = "bytes per request that pruning leaves, one client"
        print_row(name, f"{sum(left.values()):.0f}", "300", files)


def measure_doctor(options: argparse.Namespace) -> None:
    """Only reads the advised interval, because reaching it would take too long."""
    with running(options, options.binary, program_options(), count=0) as cluster:
        (cluster.work / "requests.jsonl").write_text('{"method": "POST", "path": "/orders"}\n' * 4)
        line = f"doctor determinism --pause 0 --replay requests.jsonl {cluster.program}"
        found = re.search(r"--checkpoint-entries [1-9]\d*", cluster.run(line)["command"])
        replayed, source = ("one interval", found[0]) if found else ("all", "no checkpoints")
        print_row("the longest replay with the doctor's command", replayed, "one interval", source)


SCENARIOS = {
    "sqlite": measure_sqlite,
    "uploads": measure_uploads,
    "differing": measure_differing,
    "kv": measure_kv,
    "pruning": measure_pruning,
    "doctor": measure_doctor,
}


def executable(name: str) -> str:
    path = shutil.which(name)
    if not path:
        raise argparse.ArgumentTypeError(f"cannot run {name}")
    return os.path.abspath(path)


def positive(text: str) -> int:
    if int(text) < 1:
        raise argparse.ArgumentTypeError(f"{text} is not positive")
    return int(text)


def sizes(text: str) -> list[int]:
    return sorted({positive(size) for size in text.split(",")})


def parse_options() -> argparse.Namespace:
    parser = argparse.ArgumentParser(
        "bench/state.sh", description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )

    def add(name: str, parse: Callable[[str], Any], default: str | None, text: str) -> None:
        parser.add_argument(name, type=parse, default=default, help=f"{text} [%(default)s]")

    add("--binary", executable, os.environ.get("QUORATE", "target/release/quorate"), "or QUORATE")
    add("--peer", executable, None, "a binary such as 0.5.0, to compare processor time with")
    add("--sizes", sizes, "50,500", "the sizes of the state, in MB")
    add("--work", Path, tempfile.gettempdir(), "a folder on the file system to measure")
    add("--only", str, ",".join(SCENARIOS), "the scenarios to run")
    add("--checkpoints", positive, "2", "how many checkpoints to average; two for the peer")
    add("--warm-up", positive, "4", "how many precede them, including that of the fill")
    add("--peer-warm-up", positive, "1", "the same for the peer")
    add("--port", positive, "7400", "the first of 300 ports")
    parser.set_defaults(interval=INTERVAL_ENTRIES, edition=3)
    options = parser.parse_args()
    options.only = options.only.split(",")
    if set(options.only) - set(SCENARIOS):
        parser.error(f"--only takes {', '.join(SCENARIOS)}")
    if not options.work.is_dir():
        parser.error(f"{options.work} is not a folder")
    return options


def main() -> None:
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(1))
    options = parse_options()
    print_row("ratio", "measured", "goal", "from")
    print("|---|---:|---:|---|", flush=True)
    for name in options.only:
        began = time.monotonic()
        SCENARIOS[name](options)
        print(f"{name} took {time.monotonic() - began:.0f} s", file=sys.stderr)


if __name__ == "__main__":
    main()
