#!/usr/bin/env python3
"""Measures four distant replicas with default settings. It needs root, `ip`, `unshare` and `cc`.

    bench/distance.py --baseline OLD_BINARY
    bench/distance.py --rows bodies --delays 40,210

The script prints one line of JSON for each new cluster. Delays are one way.

    kv, flask   the latency of one client, the rate of 50, and the time of one upload of 20 MB;
                `flask` writes to SQLite, and needs Flask and gunicorn
    bodies      the time of single writes of up to 4 MB, each to an idle cluster
"""

from __future__ import annotations

import argparse
import json
import os
import shutil
import signal
import sys
import tempfile
import time
from pathlib import Path
from typing import Any

from wan.network import Links, enter_namespace
from wan.plan import Plan, fetch, find_binary, run_load, running

FLASK = "exec gunicorn -b 127.0.0.1:$PORT notes:app"
LOADS = {"kv": "--payload 512 --keys 1000", "flask": "--method GET --path / --payload 0"}
UPLOAD_BYTES = 20_000_000

# The largest body comes first too, because a gateway learns from it how quick its links are.
BODY_BYTES = [4_000_000, 100_000, 260_000, 500_000, 1_040_000, 4_000_000]

# After this long, TCP has given up its window.
IDLE_SECONDS = 4


def upload(plan: Plan, size: int) -> float | str:
    """Writes random bytes through a backup. Returns the seconds, or the status of a failure."""
    gateway = plan.members()[(plan.progress()[0] + 2) % plan.replicas]
    body, began = os.urandom(size), time.monotonic()
    status, _body = fetch(f"{gateway.url}/kv/upload", "PUT", body, timeout=120)
    return round(time.monotonic() - began, 1) if 200 <= status < 300 else f"status {status}"


def measure_service(plan: Plan, row: str, options: argparse.Namespace) -> dict[str, Any]:
    load = f"{LOADS[row]} --duration {options.seconds}s --warm-up 2s --connections"
    # The same load generator counts for both builds.
    alone = run_load(options.binary, plan.targets()[2:3], f"{load} 1")
    many = run_load(options.binary, plan.targets(), f"{load} 50")
    return {
        "p50_ms": round(alone["latency_ms"]["p50"]),
        "rate": round(many["requests_per_second"]),
        "errors": [alone["errors"], many["errors"]],
        "upload_s": upload(plan, UPLOAD_BYTES),
    }


def measure_bodies(plan: Plan) -> dict[str, Any]:
    times = []
    for size in BODY_BYTES:
        time.sleep(IDLE_SECONDS)
        times.append([size, upload(plan, size)])
    return {"seconds": times}


def measure(row: str, binary: str, links: Links, options: argparse.Namespace) -> None:
    with tempfile.TemporaryDirectory(prefix="program-") as files:
        shutil.copy(Path(__file__).parent / "programs/notes.py", files)
        init = ("--run", FLASK, "--files", files) if row == "flask" else ()
        plan = Plan(binary, links, options.engine, init=init)
        with running(plan):
            if row == "bodies":
                figures = measure_bodies(plan)
            else:
                figures = measure_service(plan, row, options)
            figures["views"] = plan.progress()[0]
    build = "binary" if binary == options.binary else "baseline"
    setting = {"row": row, "build": build, "delay_ms": links.delay_ms, "loss": links.loss}
    print(json.dumps(setting | figures), flush=True)


def parse_options() -> argparse.Namespace:
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    add = parser.add_argument
    add("--binary", type=find_binary, default="target/release/quorate", help="%(default)s")
    add("--baseline", type=find_binary, help="another build, which is measured in turn")
    add("--rows", default="kv,flask", help="of kv, flask and bodies; by default, %(default)s")
    add("--delays", default="0,50,150,50:0.5", help="MS or MS:LOSS_PERCENT; %(default)s")
    add("--mbit", type=float, default=100, help="the rate of each uplink; %(default)s Mbit/s")
    add("--engine", default="pbft")
    add("--seconds", type=int, default=6, help="the duration of each load")
    options = parser.parse_args()
    if not set(options.rows.split(",")) <= {*LOADS, "bodies"}:
        parser.error("the rows are kv, flask and bodies")
    if "flask" in options.rows and shutil.which("gunicorn") is None:
        sys.exit("not tried: the row `flask` needs gunicorn and Flask")
    return options


def main() -> None:
    options = parse_options()
    enter_namespace()
    signal.signal(signal.SIGTERM, lambda _signal, _frame: sys.exit(2))
    for row in options.rows.split(","):
        for setting in options.delays.split(","):
            delay, _, loss = setting.partition(":")
            links = Links(float(delay), options.mbit, float(loss or 0) / 100)
            for binary in filter(None, [options.binary, options.baseline]):
                measure(row, binary, links, options)


if __name__ == "__main__":
    main()
