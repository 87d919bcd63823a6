"""Runs the members of one cluster on an emulated network, and puts load on them."""

from __future__ import annotations

import contextlib
import json
import os
import re
import shlex
import shutil
import subprocess
import sys
import urllib.error
import urllib.request
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from cluster import Cluster, temporary_cluster

from wan.network import Links, Network, gateway_host, peer_host

PORT = 20000
PEER_PORT = 20200
START_SECONDS_MAX = 90


def find_binary(name: str) -> str:
    binary = shutil.which(name)
    if binary is None:
        sys.exit(f"not tried: {name} is not a program; build it, or name another")
    return os.path.abspath(binary)


def fetch(
    url: str, method: str = "GET", body: bytes | None = None, timeout: float = 5
) -> tuple[int, bytes]:
    """Returns the status and the body. The status is 0 if no response came."""
    # A proxy from the environment cannot be reached from these namespaces.
    opener = urllib.request.build_opener(urllib.request.ProxyHandler({}))
    request = urllib.request.Request(url, body, method=method)
    try:
        with opener.open(request, timeout=timeout) as response:
            return response.status, response.read()
    except urllib.error.HTTPError as error:
        return error.code, b""
    except OSError:
        return 0, b""


@dataclass(frozen=True)
class Plan:
    binary: str
    links: Links
    engine: str = "pbft"
    replicas: int = 4
    # By default, each replica has its own uplink.
    sites: int | None = None
    has_layer2: bool = False
    # Further options of `quorate init`, and lines for `[ordering]`.
    init: tuple[str, ...] = ()
    ordering: tuple[str, ...] = ()

    def members(self) -> list[Member]:
        """Returns the replicas, and then the sequencers."""
        return [Member(index, self) for index in range(self.replicas + 2 * self.has_layer2)]

    def targets(self) -> list[str]:
        members = self.members()[-2:] if self.has_layer2 else self.members()
        return [member.url for member in members]

    def progress(self) -> tuple[int, int]:
        """Returns the highest view, and the highest number of entries."""
        statuses = [replica.status() for replica in self.members()[: self.replicas]]
        view = max(status.get("view", 0) for status in statuses)
        entries = max((status.get("last_head") or {}).get("size", 0) for status in statuses)
        return view, entries


class Member:
    def __init__(self, index: int, plan: Plan) -> None:
        self.index = index
        self.is_sequencer = index >= plan.replicas
        sites = plan.sites or plan.replicas
        if self.is_sequencer:
            self.site = sites + index - plan.replicas
        else:
            self.site = index * sites // plan.replicas
        self.folder = f"cluster/r{index}"
        self.config = Path(self.folder, "quorate.toml")
        self.peer_address = f"{peer_host(index)}:{PEER_PORT}"
        self.url = f"http://{gateway_host(index)}:{PORT}"

    def configure(self, ordering: tuple[str, ...]) -> None:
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
        return dict(json.loads(fetch(f"{self.url}/.well-known/quorate/status")[1] or "{}"))

    def is_ready(self) -> bool:
        status = self.status()
        if self.is_sequencer:
            return bool(status.get("paired"))
        instance = status.get("copy") or {"standing": "in-step"}
        return bool(status.get("ready")) and instance.get("standing") == "in-step"


def start_members(cluster: Cluster, network: Network, plan: Plan) -> None:
    members = plan.members()
    for member in members:
        role = f"--site s{member.site}" if plan.engine == "steward" else ""
        role = "--sequencer" if member.is_sequencer else role
        cluster.run(
            f"member new --name org-{member.index:02}.example/r {role} "
            f"--host {gateway_host(member.index)} --port {PORT} "
            f"--gateway {member.url} --address {member.peer_address} --dir {member.folder}"
        )
    files = " ".join(f"--member {member.folder}/member.toml" for member in members)
    options = shlex.join(["--engine", plan.engine, *plan.init])
    for member in members:
        cluster.run(f"init --name shop.example --dir {member.folder} {files} {options}")
        member.configure(() if member.is_sequencer else plan.ordering)
        cluster.start(member.index, network.inside(member.index), ["--insecure-http"])
    # The operations listeners are inside the members' namespaces, so this asks the gateways.
    member_of = dict(zip(cluster.replicas.values(), members, strict=True))
    cluster.wait("readiness", lambda it: member_of[it].is_ready(), START_SECONDS_MAX, 0.5)


def run_load(binary: str, targets: list[str], options: str) -> dict[str, Any]:
    """Runs `quorate bench` with these options, and returns its report."""
    command = [binary, "bench", "--target", ",".join(targets), "--output", "json"]
    # Failed requests belong to the measurement, so only a missing report is an error.
    result = subprocess.run(command + options.split(), check=False, capture_output=True, text=True)
    if not result.stdout:
        sys.exit(f"`quorate bench` printed no report: {result.stderr.strip()}")
    return dict(json.loads(result.stdout))


@contextlib.contextmanager
def running(plan: Plan) -> Iterator[tuple[Cluster, Network]]:
    """Runs a new cluster in a temporary folder, which is the current directory meanwhile."""
    with temporary_cluster(plan.binary, PORT) as cluster, contextlib.chdir(cluster.work):
        os.environ["HOME"] = str(cluster.work)
        network = Network(plan.links, [member.site for member in plan.members()])
        try:
            network.start()
            start_members(cluster, network, plan)
            yield cluster, network
        finally:
            cluster.stop()
            network.stop()
