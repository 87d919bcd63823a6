#!/usr/bin/env python3
"""Measures real replicas of `kv` whose uplinks are slow. It needs root, `ip`, `unshare` and `cc`.

    bench/links.py --engine pbft,dqpbft --replicas 7 --mbit 4 --connections 7,28

With --layer2, clients write to two sequencers. Each has an uplink of that rate too.

Each engine runs in new network namespaces. Each replica, or each site, sends to the others through
one uplink. Clients have a second network without a limit.

The script prints one line of JSON for each engine and number of connections. It ends with one line
of ratios for each engine. A ratio is null if its divisor is zero.

    most_connections_to_best   the rate at the most connections / the best rate
    best_to_first_engine       the best rate / the first engine's best rate
"""

from __future__ import annotations

import argparse
import json
import random
import signal
import sys
import time
from typing import Any

from cluster import Cluster
from wan.network import Links, Network, enter_namespace
from wan.plan import Plan, fetch, find_binary, run_load, running


def recovery_seconds(plan: Plan, timeout: int) -> int | None:
    """Returns how long after the load a write of one byte succeeds, or None."""
    began = time.monotonic()
    while time.monotonic() - began < timeout:
        status, _body = fetch(f"{random.choice(plan.targets())}/kv/a", "PUT", b"1")
        if 200 <= status < 300:
            return round(time.monotonic() - began)
        time.sleep(1)
    return None


def processor_seconds(cluster: Cluster) -> float:
    return sum(replica.processor_seconds() for replica in cluster.replicas.values())


def measure(
    plan: Plan, cluster: Cluster, network: Network, connections: int, options: argparse.Namespace
) -> dict[str, Any]:
    load = f"--connections {connections} --payload {options.payload} --keys 20"
    load += f" --warm-up {options.warm_up}s --duration {options.seconds}s"
    if options.layer2:
        load += " --soft --policy cluster/r0/policy.txt"
    began = time.monotonic()
    sent_before = network.sent_bytes()
    processor_before = processor_seconds(cluster)
    view_before, entries_before = plan.progress()
    report = run_load(options.binary, plan.targets(), load)
    seconds = time.monotonic() - began
    view, entries = plan.progress()
    sent = zip(network.sent_bytes(), sent_before, strict=True)
    uplink_bytes = [after - before for after, before in sent]
    return {
        "engine": plan.engine,
        "connections": connections,
        "rate": round(report["requests_per_second"], 2),
        "errors": report["errors"],
        "views": view - view_before,
        "copies": round(sum(uplink_bytes) / max(entries - entries_before, 1) / options.payload, 1),
        "busiest_uplink": round(max(uplink_bytes) * 8e-6 / seconds / options.mbit, 2),
        "cores": round((processor_seconds(cluster) - processor_before) / seconds, 2),
        "recovery_s": recovery_seconds(plan, options.timeout),
    }


def measure_engine(engine: str, options: argparse.Namespace) -> list[dict[str, Any]]:
    """Prints and returns the measurements."""
    plan = Plan(
        options.binary,
        Links(options.delay, options.mbit, options.loss / 100),
        engine,
        options.replicas,
        options.sites,
        options.layer2,
        ordering=tuple(options.ordering),
    )
    measurements = []
    with running(plan) as (cluster, network):
        for connections in options.connections:
            measurements.append(measure(plan, cluster, network, connections, options))
            print(json.dumps(measurements[-1]), flush=True)
    return measurements


def best_rate(measurements: list[dict[str, Any]]) -> float:
    return float(max(measurement["rate"] for measurement in measurements))


def ratio(rate: float, reference: float) -> float | None:
    return round(rate / reference, 2) if reference else None


def print_ratios(runs: list[list[dict[str, Any]]]) -> None:
    for measurements in runs:
        heaviest = max(measurements, key=lambda measurement: measurement["connections"])
        ratios = {
            "engine": heaviest["engine"],
            "most_connections_to_best": ratio(heaviest["rate"], best_rate(measurements)),
            "best_to_first_engine": ratio(best_rate(measurements), best_rate(runs[0])),
        }
        print(json.dumps(ratios))


def integers(text: str) -> list[int]:
    return [int(number) for number in text.split(",")]


def parse_options() -> argparse.Namespace:
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    add = parser.add_argument
    add("--binary", type=find_binary, default="target/release/quorate", help="%(default)s")
    add("--engine", default="pbft", help="engines, separated by commas")
    add("--replicas", type=int, default=4)
    add("--sites", type=int, help="the number of shared uplinks; by default, one for each replica")
    add("--layer2", action="store_true", help="put two sequencers in front of the replicas")
    add("--mbit", type=float, default=4, help="the rate of each uplink, in Mbit/s")
    add("--delay", type=float, default=0, help="the one-way delay between sites, in ms")
    add("--loss", type=float, default=0, help="the percentage of packets that are lost")
    add("--payload", type=int, default=4096, help="the size of a write, in bytes")
    add("--connections", type=integers, default=[8], help="numbers, separated by commas")
    add("--seconds", type=int, default=15, help="the duration of each measurement")
    add("--warm-up", type=int, default=3, help="the seconds of load before each measurement")
    add("--ordering", nargs="*", default=[], metavar="KEY=VALUE", help="settings in [ordering]")
    add("--timeout", type=int, default=60, help="the seconds to wait for a write after the load")
    return parser.parse_args()


def main() -> None:
    options = parse_options()
    enter_namespace()
    signal.signal(signal.SIGTERM, lambda _signal, _frame: sys.exit(2))
    print_ratios([measure_engine(engine, options) for engine in options.engine.split(",")])


if __name__ == "__main__":
    main()
