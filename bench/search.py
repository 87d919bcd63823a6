#!/usr/bin/env python3
"""Measures `quorate log` in a log of a million writes to `kv`, to `grep` over the same files.

Both read from the page cache. The replicas are stopped, except while the page's search runs.
"""

from __future__ import annotations

import argparse
import json
import os
import shlex
import subprocess
import time
import urllib.request
from pathlib import Path
from statistics import median

from cluster import Cluster, temporary_cluster
from state import executable, positive, print_ratio, print_row

ROUNDS = 5
NEEDLE = "ref=C4711"
LOG = "log --config cluster/r0/quorate.toml"


def fill(cluster: Cluster, entries: int, body_bytes: int) -> None:
    """Writes until the log has so many entries, and then one that has the needle."""
    body = ("ref=D{n}&taker=baltic&note=" + "tea " * body_bytes)[:body_bytes]
    load = f"--connections 256 --duration 2s --warm-up 0s --keys 1000 --body '{body}'"
    cluster.write("PUT", "/kv/first", b"tea")
    while cluster.run(f"status {cluster.url(0)}")["last_head"]["size"] < entries:
        cluster.run(f"bench --target {cluster.url(0)} {load}")
    cluster.write("PUT", "/kv/handover", NEEDLE.encode())


def timed(command: list[str], work: Path) -> tuple[float, float]:
    """Returns the seconds, and the peak memory in MB."""
    (work / "proof").unlink(missing_ok=True)
    began = time.monotonic()
    # `grep` stops at its first match if it writes to /dev/null.
    with (work / "found").open("w") as out:
        process = subprocess.Popen(command, cwd=work, stdout=out, stderr=subprocess.DEVNULL)
        _pid, status, usage = os.wait4(process.pid, 0)
    if status or not (work / "found").stat().st_size:
        raise RuntimeError(f"{shlex.join(command)} has found nothing")
    return time.monotonic() - began, usage.ru_maxrss / 1000


def measure(cluster: Cluster, lines: dict[str, str]) -> dict[str, tuple[float, float]]:
    """Runs the commands in turn, and returns the medians of each."""
    rounds = [
        {name: timed(shlex.split(line), cluster.work) for name, line in lines.items()}
        for _round in range(ROUNDS)
    ]
    return {
        name: (median(one[name][0] for one in rounds), median(one[name][1] for one in rounds))
        for name in lines
    }


def search_on_page(cluster: Cluster) -> float:
    """Returns the seconds in which the operations page goes through the whole log."""
    address, _, token = cluster.run("ui --config cluster/r0/quorate.toml")["url"].partition("#")
    headers = {"Authorization": token.replace("token=", "Bearer ")}
    began, before = time.monotonic(), ""
    while before is not None:
        url = address.replace("/ui", f"/log?grep=C4711&before={before}")
        with urllib.request.urlopen(urllib.request.Request(url, headers=headers)) as response:
            before = json.load(response)["before"]
    seconds = time.monotonic() - began
    cluster.run("status --check --config cluster/r0/quorate.toml")
    return seconds


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    binary = os.environ.get("QUORATE", "target/release/quorate")
    parser.add_argument("--binary", type=executable, default=binary)
    parser.add_argument("--entries", type=positive, default=1_000_000)
    parser.add_argument("--body", type=positive, default=200, help="each request's, in bytes")
    parser.add_argument("--port", type=positive, default=21000)
    options = parser.parse_args()
    log = f"{options.binary} {LOG}"
    with temporary_cluster(options.binary, options.port) as cluster:
        cluster.create()
        fill(cluster, options.entries // 10, options.body)
        cluster.run("backup --config cluster/r0/quorate.toml --no-audit small")
        moment = cluster.run(f"{LOG} --last 1")["time"]
        fill(cluster, options.entries, options.body)
        cluster.run("backup --config cluster/r0/quorate.toml --no-audit large")
        cluster.run("archive --config cluster/r0/quorate.toml --out archive")
        page_seconds = search_on_page(cluster)
        cluster.stop()
        files = "cluster/r0/data/log/log-entries cluster/r0/data/log/log-exchanges"
        lines = {
            "grep": f"grep -c -a -F {NEEDLE} {files}",
            "a text": f"{log} --grep {NEEDLE}",
            "a path": f"{log} --path /kv/handover*",
            "a text in a backup": f"{log} --grep {NEEDLE} large",
            "a text in an archive": f"{log} --grep {NEEDLE} archive",
            "a text, with --verify": f"{log} --grep {NEEDLE} --verify",
            "time": f"{log} --since {moment} --until {moment}",
            "proof": f"{options.binary} log prove 5 --out proof {LOG.removeprefix('log ')}",
            "small": f"{log} --grep {NEEDLE} small",
        }
        results = measure(cluster, lines)
    grep_seconds = results["grep"][0]
    print_row("ratio", "measured", "goal", "from")
    print("|---|---:|---:|---|")
    for name in (name for name in lines if name.startswith("a ")):
        goal = "" if "verify" in name else "3"
        print_ratio(f"{name} / grep", results[name][0], grep_seconds, "s", goal)
    print_ratio("a text, on the page / grep", page_seconds, grep_seconds, "s")
    print_ratio("a range of time / 1 s", results["time"][0], 1, "s", "1")
    print_ratio("a proof / 1 s", results["proof"][0], 1, "s")
    memory_mb = results["a text in a backup"][1]
    print_ratio("memory / that with a tenth", memory_mb, results["small"][1], "MB", "2")


if __name__ == "__main__":
    main()
