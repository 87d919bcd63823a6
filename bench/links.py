#!/usr/bin/env python3
"""Measures real replicas of `kv` whose uplinks are slow. It needs root, `ip`, `tc` and `unshare`.

    bench/links.py --engine pbft,dqpbft --replicas 7 --mbit 4 --connections 7,28

With --layer2, clients write to two sequencers. Each has an uplink of that rate too.

Each engine runs in new network namespaces. Each replica, or each site, sends to the others through
one `tc tbf`. Clients have a second network without a limit.

The script prints one line of JSON for each engine and number of connections. It ends with one line
of ratios for each engine. A ratio is null if its divisor is zero.

    most_connections_to_best   the rate at the most connections / the best rate
    best_to_first_engine       the best rate / the first engine's best rate
"""

from __future__ import annotations

import argparse
import json
import os
import random
import re
import shlex
import shutil
import signal
import subprocess
import sys
import tempfile
import time
import urllib.request
from pathlib import Path
from typing import Any

PEER_PORT_OFFSET = 200
START_SECONDS_MAX = 60


def shell(script: str) -> str:
    result = subprocess.run(["sh", "-ec", script], check=False, capture_output=True, text=True)
    if result.returncode != 0:
        sys.exit(f"`{script.strip()}` failed: {result.stderr.strip()}")
    return result.stdout


def fetch(url: str, method: str = "GET", body: bytes | None = None) -> bytes | None:
    # A proxy from the environment cannot be reached from these namespaces.
    opener = urllib.request.build_opener(urllib.request.ProxyHandler({}))
    try:
        with opener.open(urllib.request.Request(url, body, method=method), timeout=5) as response:
            return bytes(response.read())
    except OSError:
        return None


class Member:
    def __init__(self, index: int, options: argparse.Namespace) -> None:
        self.index = index
        self.is_sequencer = index >= options.replicas
        if self.is_sequencer:
            self.site = options.sites + index - options.replicas
        else:
            self.site = index * options.sites // options.replicas
        self.folder = f"m{index}"
        self.config = Path(self.folder, "quorate.toml")
        self.log = Path(f"{self.folder}.log")
        self.peer_host = f"10.1.0.{index + 1}"
        self.peer_address = f"{self.peer_host}:{options.port + PEER_PORT_OFFSET}"
        self.gateway_host = f"10.2.0.{index + 1}"
        self.url = f"http://{self.gateway_host}:{options.port}"

    def configure(self, ordering: list[str]) -> None:
        text = self.config.read_text()
        text = re.sub(r'(?m)^replica = ".*"', f'replica = "{self.peer_address}"', text)
        if ordering and "\n[ordering]\n" not in text:
            text += "\n[ordering]\n"
        for setting in ordering:
            key = setting.split("=")[0].strip()
            text = re.sub(rf"(?m)^{re.escape(key)} = .*\n", "", text)
            text = text.replace("\n[ordering]\n", f"\n[ordering]\n{setting}\n")
        self.config.write_text(text)

    def status(self) -> dict[str, Any]:
        return dict(json.loads(fetch(f"{self.url}/.well-known/quorate/status") or "{}"))


class Cluster:
    """The replicas of one engine, with their files in the current directory."""

    def __init__(self, engine: str, options: argparse.Namespace) -> None:
        self.engine = engine
        self.options = options
        self.quorate = shlex.quote(options.binary)
        count = options.replicas + (2 if options.layer2 else 0)
        self.members = [Member(index, options) for index in range(count)]
        self.replicas = self.members[: options.replicas]
        self.processes: list[subprocess.Popen[bytes]] = []

    def start(self) -> None:
        create_networks(self.members[-1].site + 1, self.options.mbit)
        for member in self.members:
            role = f"--site s{member.site}" if self.engine == "steward" else ""
            role = "--sequencer" if member.is_sequencer else role
            shell(
                f"{self.quorate} member new --name org-{member.index:02}.example/r {role} "
                f"--host {member.gateway_host} --port {self.options.port} "
                f"--gateway {member.url} --address {member.peer_address} --dir '{member.folder}'"
            )
        members = " ".join(f"--member '{member.folder}/member.toml'" for member in self.members)
        for member in self.members:
            shell(
                f"{self.quorate} init --name shop.example --engine {shlex.quote(self.engine)} "
                f"--dir '{member.folder}' {members}"
            )
            member.configure([] if member.is_sequencer else self.options.ordering)
            self.start_member(member)
        self.wait_until_ready()

    def start_member(self, member: Member) -> None:
        script = f"""
            ip link add peers type veth peer name p{member.index} netns {os.getpid()}
            ip link add gateway type veth peer name g{member.index} netns {os.getpid()}
            ip address add {member.peer_host}/24 dev peers
            ip address add {member.gateway_host}/24 dev gateway
            ip link set lo up
            ip link set peers up
            ip link set gateway up
            echo the links exist
            exec >'{member.log}' 2>&1
            exec {self.quorate} start --insecure-http --config '{member.config}'
        """
        command = ["unshare", "--net", "sh", "-ec", script]
        process = subprocess.Popen(command, stdout=subprocess.PIPE)
        self.processes.append(process)
        assert process.stdout is not None
        if not process.stdout.readline():
            sys.exit(f"not tried: the links of member {member.index} could not be created")
        shell(f"ip link set p{member.index} master site{member.site} up")
        shell(f"ip link set g{member.index} master clients up")

    def wait_until_ready(self) -> None:
        deadline = time.monotonic() + START_SECONDS_MAX
        for replica in self.replicas:
            while not replica.status().get("ready"):
                if time.monotonic() > deadline:
                    log = replica.log.read_text()[-400:]
                    sys.exit(f"not tried: replica {replica.index} never came up: {log}")
                time.sleep(0.5)
        while self.options.layer2 and not self.members[-1].status().get("paired"):
            if time.monotonic() > deadline:
                sys.exit(f"not tried: no pair formed: {self.members[-1].log.read_text()[-400:]}")
            time.sleep(0.5)

    def targets(self) -> list[str]:
        members = self.members[-2:] if self.options.layer2 else self.replicas
        return [member.url for member in members]

    def stop(self) -> None:
        for process in self.processes:
            process.terminate()
        for process in self.processes:
            process.wait()

    def progress(self) -> tuple[int, int]:
        """Returns the highest view, and the highest number of entries."""
        statuses = [replica.status() for replica in self.replicas]
        view = max(status.get("view", 0) for status in statuses)
        entries = max((status.get("last_head") or {}).get("size", 0) for status in statuses)
        return view, entries

    def processor_seconds(self) -> float:
        ticks = 0
        for process in self.processes:
            # The program's name, which is in parentheses, may contain spaces.
            after_name = Path(f"/proc/{process.pid}/stat").read_text().rpartition(")")[2]
            user_ticks, system_ticks = after_name.split()[11:13]
            ticks += int(user_ticks) + int(system_ticks)
        return ticks / os.sysconf("SC_CLK_TCK")

    def run_load(self, connections: int) -> dict[str, Any]:
        targets = ",".join(self.targets())
        command = [self.options.binary, "bench", "--target", targets, "--output", "json"]
        command += ["--connections", str(connections), "--payload", str(self.options.payload)]
        command += ["--keys", "20", "--warm-up", f"{self.options.warm_up}s"]
        command += ["--duration", f"{self.options.seconds}s"]
        command += ["--soft"] if self.options.layer2 else []
        # Failed requests belong to the measurement, so only a missing report is an error.
        result = subprocess.run(command, check=False, capture_output=True, text=True)
        if not result.stdout:
            sys.exit(f"`quorate bench` printed no report: {result.stderr.strip()}")
        return dict(json.loads(result.stdout))

    def recovery_seconds(self) -> int | None:
        """Returns how long after the load a write of one byte succeeds, or None."""
        began = time.monotonic()
        while time.monotonic() - began < self.options.timeout:
            if fetch(f"{random.choice(self.targets())}/kv/a", "PUT", b"1") is not None:
                return round(time.monotonic() - began)
            time.sleep(1)
        return None


def create_networks(sites: int, mbit: float) -> None:
    shell("""
        ip link set lo up
        ip link add core up type bridge
        ip link add clients up type bridge
        ip address add 10.2.0.250/24 dev clients
    """)
    burst_kib = int(max(4, mbit))
    for site in range(sites):
        shell(f"""
            ip link add site{site} up type bridge
            ip link add up{site} type veth peer name down{site}
            ip link set up{site} master site{site} up
            ip link set down{site} master core up
            tc qdisc add dev up{site} root tbf rate {mbit}mbit burst {burst_kib}k latency 100ms
        """)


def sent_bytes(site: int) -> int:
    return int(re.findall(r"Sent (\d+)", shell(f"tc -s qdisc show dev up{site}"))[0])


def measure(cluster: Cluster, connections: int) -> dict[str, object]:
    options = cluster.options
    began = time.monotonic()
    sent_before = [sent_bytes(site) for site in range(options.sites)]
    processor_before = cluster.processor_seconds()
    view_before, entries_before = cluster.progress()
    report = cluster.run_load(connections)
    seconds = time.monotonic() - began
    view, entries = cluster.progress()
    uplink_bytes = [sent_bytes(site) - before for site, before in enumerate(sent_before)]
    return {
        "engine": cluster.engine,
        "connections": connections,
        "rate": round(report["requests_per_second"], 2),
        "errors": report["errors"],
        "views": view - view_before,
        "copies": round(sum(uplink_bytes) / max(entries - entries_before, 1) / options.payload, 1),
        "busiest_uplink": round(max(uplink_bytes) * 8e-6 / seconds / options.mbit, 2),
        "cores": round((cluster.processor_seconds() - processor_before) / seconds, 2),
        "recovery_s": cluster.recovery_seconds(),
    }


def measure_engine(engine: str, options: argparse.Namespace) -> None:
    # Ctrl-C also reaches the parent, whose SIGTERM would then interrupt the cleanup.
    signal.signal(signal.SIGINT, signal.SIG_IGN)
    with tempfile.TemporaryDirectory(prefix="links-") as folder:
        os.chdir(folder)
        os.environ["HOME"] = folder
        cluster = Cluster(engine, options)
        try:
            cluster.start()
            for connections in options.connections:
                print(json.dumps(measure(cluster, connections)), flush=True)
        finally:
            cluster.stop()


def measure_in_namespace(engine: str) -> list[dict[str, Any]]:
    """Runs this script again in a new namespace, and prints and returns its measurements."""
    command = ["unshare", "--net", sys.executable, *sys.argv, "--inside", engine]
    measurements = []
    with subprocess.Popen(command, stdout=subprocess.PIPE, text=True) as child:
        assert child.stdout is not None
        try:
            for line in child.stdout:
                print(line, end="", flush=True)
                measurements.append(json.loads(line))
            if child.wait() != 0:
                sys.exit(f"the measurement of {engine} failed")
        finally:
            child.terminate()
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
    add("--binary", default="target/release/quorate", help="by default, %(default)s")
    add("--port", type=int, default=20000, help=f"of gateways; peers add {PEER_PORT_OFFSET}")
    add("--engine", default="pbft", help="engines, separated by commas")
    add("--replicas", type=int, default=4)
    add("--sites", type=int, help="the number of shared uplinks; by default, one for each replica")
    add("--layer2", action="store_true", help="put two sequencers in front of the replicas")
    add("--mbit", type=float, default=4, help="the rate of each uplink, in Mbit/s")
    add("--payload", type=int, default=4096, help="the size of a write, in bytes")
    add("--connections", type=integers, default=[8], help="numbers, separated by commas")
    add("--seconds", type=int, default=15, help="the duration of each measurement")
    # Only requests that begin after it count, so it must outlast those that wait from the start.
    add("--warm-up", type=int, default=20, help="the seconds of load before each measurement")
    add("--ordering", nargs="*", default=[], metavar="KEY=VALUE", help="settings in [ordering]")
    add("--timeout", type=int, default=60, help="the seconds to wait for a write after the load")
    add("--inside", help=argparse.SUPPRESS)
    options = parser.parse_args()
    binary = shutil.which(options.binary)
    if binary is None:
        sys.exit(f"not tried: {options.binary} is not a program; build it, or pass --binary")
    options.binary = os.path.abspath(binary)
    options.sites = options.sites or options.replicas
    return options


def check_machine() -> None:
    if os.geteuid() != 0:
        sys.exit("not tried: this script creates network namespaces, so run it as root")
    for program, package in [("ip", "iproute2"), ("tc", "iproute2"), ("unshare", "util-linux")]:
        if shutil.which(program) is None:
            sys.exit(f"not tried: `{program}` is not on the PATH; install {package}")


def main() -> None:
    options = parse_options()
    check_machine()
    signal.signal(signal.SIGTERM, lambda _signal, _frame: sys.exit(2))
    if options.inside is None:
        print_ratios([measure_in_namespace(engine) for engine in options.engine.split(",")])
    else:
        measure_engine(options.inside, options)


if __name__ == "__main__":
    main()
