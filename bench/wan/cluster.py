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
import tempfile
import time
import urllib.error
import urllib.request
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from wan.network import Links, Network, gateway_host, peer_host, shell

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


class Member:
    def __init__(self, index: int, plan: Plan) -> None:
        self.index = index
        self.is_sequencer = index >= plan.replicas
        sites = plan.sites or plan.replicas
        if self.is_sequencer:
            self.site = sites + index - plan.replicas
        else:
            self.site = index * sites // plan.replicas
        self.folder = f"m{index}"
        self.config = Path(self.folder, "quorate.toml")
        self.log = Path(f"{self.folder}.log")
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


class Cluster:
    """Has its files in the current directory."""

    def __init__(self, plan: Plan) -> None:
        self.plan = plan
        count = plan.replicas + (2 if plan.has_layer2 else 0)
        self.members = [Member(index, plan) for index in range(count)]
        self.replicas = self.members[: plan.replicas]
        self.network = Network(plan.links, [member.site for member in self.members])
        self.processes: dict[int, subprocess.Popen[bytes]] = {}

    def start(self) -> None:
        self.network.start()
        quorate = shlex.quote(self.plan.binary)
        for member in self.members:
            role = f"--site s{member.site}" if self.plan.engine == "steward" else ""
            role = "--sequencer" if member.is_sequencer else role
            shell(
                f"{quorate} member new --name org-{member.index:02}.example/r {role} "
                f"--host {gateway_host(member.index)} --port {PORT} "
                f"--gateway {member.url} --address {member.peer_address} --dir {member.folder}"
            )
        members = " ".join(f"--member {member.folder}/member.toml" for member in self.members)
        options = shlex.join(["--engine", self.plan.engine, *self.plan.init])
        for member in self.members:
            shell(f"{quorate} init --name shop.example --dir {member.folder} {members} {options}")
            member.configure(() if member.is_sequencer else self.plan.ordering)
            self.start_member(member, self.plan.binary)
        self.wait_until_ready()

    def start_member(self, member: Member, binary: str) -> None:
        command = [binary, "start", "--insecure-http", "--config", str(member.config)]
        with member.log.open("a") as log:
            self.processes[member.index] = subprocess.Popen(
                self.network.inside(member.index) + command, stdout=log, stderr=log
            )

    def wait_until_ready(self) -> None:
        deadline = time.monotonic() + START_SECONDS_MAX
        for member in self.members:
            while not member.is_ready():
                if time.monotonic() > deadline:
                    log = member.log.read_text()[-400:]
                    sys.exit(f"not tried: member {member.index} never came up: {log}")
                time.sleep(0.5)

    def stop(self) -> None:
        for process in self.processes.values():
            process.terminate()
        for process in self.processes.values():
            process.wait()
        self.network.stop()

    def targets(self) -> list[str]:
        members = self.members[-2:] if self.plan.has_layer2 else self.replicas
        return [member.url for member in members]

    def progress(self) -> tuple[int, int]:
        """Returns the highest view, and the highest number of entries."""
        statuses = [replica.status() for replica in self.replicas]
        view = max(status.get("view", 0) for status in statuses)
        entries = max((status.get("last_head") or {}).get("size", 0) for status in statuses)
        return view, entries

    def processor_seconds(self) -> float:
        ticks = 0
        for process in self.processes.values():
            # The program's name, which is in parentheses, may contain spaces.
            after_name = Path(f"/proc/{process.pid}/stat").read_text().rpartition(")")[2]
            user_ticks, system_ticks = after_name.split()[11:13]
            ticks += int(user_ticks) + int(system_ticks)
        return ticks / os.sysconf("SC_CLK_TCK")


def run_load(binary: str, targets: list[str], options: str) -> dict[str, Any]:
    """Runs `quorate bench` with these options, and returns its report."""
    command = [binary, "bench", "--target", ",".join(targets), "--output", "json"]
    # Failed requests belong to the measurement, so only a missing report is an error.
    result = subprocess.run(command + options.split(), check=False, capture_output=True, text=True)
    if not result.stdout:
        sys.exit(f"`quorate bench` printed no report: {result.stderr.strip()}")
    return dict(json.loads(result.stdout))


@contextlib.contextmanager
def running(plan: Plan) -> Iterator[Cluster]:
    """Runs a new cluster in a temporary folder."""
    with tempfile.TemporaryDirectory(prefix="wan-") as folder, contextlib.chdir(folder):
        os.environ["HOME"] = folder
        cluster = Cluster(plan)
        try:
            cluster.start()
            yield cluster
        finally:
            cluster.stop()
