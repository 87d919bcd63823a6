"""Imitates the operators' machines, each with its own network, /var/lib and /srv."""

from __future__ import annotations

import os
import re
import subprocess
import sys
import time
from pathlib import Path

from pages import CHECKOUT, Command, GuideError

NAMES = "abcde"
USER = 65534
TIMEOUT_S = 240
NEW_CERTIFICATE = "2>&1 openssl req -x509 -nodes -newkey ec -pkeyopt ec_paramgen_curve:P-256"
RELAY = CHECKOUT / "tests/mail/relay.py"
# That relay reads its certificate from this folder, over which each machine mounts its own.
RELAY_TLS = CHECKOUT / "crates/gateway/testdata/tls"
STARTED = time.monotonic()
UNIT = (CHECKOUT / "examples/deploy/systemd/quorate.service").read_text()


def shell(script: str, folder: Path | None = None) -> None:
    subprocess.run(["sh", "-ec", script], cwd=folder, check=True, stdout=subprocess.DEVNULL)


class Network:
    """Connects the hosts a.example to e.example, which share a certificate authority."""

    def __init__(self, folder: Path, programs: Path, packages: Path) -> None:
        self.folder, self.programs, self.packages = folder, programs, packages
        self.machines: list[Machine] = []
        folder.mkdir()
        hosts = [f"{address_of(name)} {name}.example\n" for name in NAMES]
        relays = " ".join(f"mail.{name}.example" for name in NAMES)
        (folder / "hosts").write_text(f"127.0.0.1 localhost {relays}\n" + "".join(hosts))
        shell(f"ip link add {folder.name} up type bridge")
        shell(f"{NEW_CERTIFICATE} -subj /CN=authority -keyout ca.key -out ca.pem", folder)

    def add(self, names: str) -> list[Machine]:
        self.machines += [Machine(self, name) for name in names]
        return self.machines[-len(names) :]

    def close(self) -> None:
        while self.machines:
            self.machines.pop().close()


def address_of(name: str) -> str:
    return f"10.0.0.{NAMES.index(name) + 1}"


class Machine:
    """A machine after the installation. Its commands run as an ordinary user."""

    def __init__(self, network: Network, name: str) -> None:
        self.name, self.network, self.folder = name, network, network.folder / name
        self.replica, self.work = self.folder / "lib/quorate", self.folder / "srv/shop"
        self.relay_tls, self.mails = self.folder / "relay", self.folder / "mails"
        self.relay: subprocess.Popen[bytes] | None = None
        self.profile, self.output = "", self.folder / "output"
        self.jobs: list[subprocess.Popen[bytes]] = []
        shell(f"install -d -m 700 -o {USER} {self.replica} {self.work} {self.relay_tls}")
        mounts = {"/var/lib": self.replica.parent, "/srv": self.work.parent}
        mounts |= {"/etc/hosts": network.folder / "hosts", "/usr/local/bin": network.programs}
        mounts |= {str(RELAY_TLS): self.relay_tls}
        script = "".join(f"mount --bind {source} {target}; " for target, source in mounts.items())
        self.holder = subprocess.Popen(
            ["unshare", "--mount", "--net", "sh", "-ec", script + "echo; exec cat"],
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
        )
        assert self.holder.stdout and self.holder.stdout.readline()
        bridge, enter = network.folder.name, f"nsenter --net --target {self.holder.pid}"
        shell(f"""
            ip link add {bridge}-{name} up master {bridge} \\
                type veth peer eth0 netns {self.holder.pid}
            {enter} ip address add {address_of(name)}/24 dev eth0
            {enter} ip link set eth0 up
            {enter} ip link set lo up""")

    def announce(self, command: str) -> None:
        print(f"[{time.monotonic() - STARTED:3.0f} s] {self.name}$ {command}", flush=True)

    def spawn(self, script: str, output: Path) -> subprocess.Popen[bytes]:
        enter = f"nsenter --mount --net --target {self.holder.pid}"
        user = f"setpriv --reuid {USER} --regid {USER} --clear-groups"
        variables = f"env -i PATH=/usr/local/bin:/usr/bin:/bin HOME={self.replica}"
        words = f"{enter} {user} {variables} SSL_CERT_FILE={self.network.folder}/ca.pem".split()
        with output.open("wb") as file:
            return subprocess.Popen(
                [*words, "bash", "-ec", script],
                stdin=subprocess.DEVNULL,
                stdout=file,
                stderr=file,
            )

    def run(self, command: Command, is_retried: bool = False) -> str:
        """Runs a command, which must succeed and print what the page shows."""
        self.announce(command.text)
        if command.text.startswith(("cd ", "export ")):
            self.profile += command.text + "\n"
        deadline = time.monotonic() + TIMEOUT_S
        self.begin(command)
        while is_retried and self.wait(command) != 0 and time.monotonic() < deadline:
            self.jobs.pop()
            time.sleep(1)
            self.begin(command)
        return self.finish(command)

    def begin(self, command: Command) -> None:
        self.jobs.append(self.spawn(self.profile + command.text, self.output))

    def wait(self, command: Command) -> int:
        try:
            return self.jobs[-1].wait(TIMEOUT_S)
        except subprocess.TimeoutExpired:
            print(self.output.read_text().rstrip(), flush=True)
            raise GuideError(f"`{command.text}` did not end in {TIMEOUT_S} s") from None

    def finish(self, command: Command) -> str:
        """Waits for the command that has begun last, and checks its output."""
        code = self.wait(command)
        self.jobs.pop()
        output = self.output.read_text()
        print(output.rstrip(), flush=True)
        if code != 0:
            raise GuideError(f"`{command.text}` exited with {code}")
        if line := command.missing_line(output):
            raise GuideError(f"`{command.text}` did not print: {line}")
        return output

    def keep_running(self, command: Command) -> None:
        """Starts a command, and waits until it has printed what the page shows."""
        self.announce(f"{command.text} &")
        deadline, file = time.monotonic() + TIMEOUT_S, self.folder / f"job-{len(self.jobs)}.log"
        self.jobs.append(self.spawn(f"{self.profile}exec {command.text}", file))
        while line := command.missing_line(file.read_text()):
            if self.jobs[-1].poll() is not None or time.monotonic() > deadline:
                raise GuideError(f"`{command.text}` did not print: {line}")
            time.sleep(0.1)
        print(file.read_text(), end="", flush=True)

    def start_replica(self) -> None:
        """Stands in for systemd."""
        line = re.findall(r"^ExecStart=(.*)$", UNIT, re.MULTILINE)[0]
        self.jobs.append(self.spawn(f"umask 077; exec {line}", self.folder / "replica.log"))

    def start_relay(self) -> None:
        """Stands in for the organisation's mail server."""
        self.certify(f"mail.{self.name}.example", self.relay_tls, "one.key.pem", "one.pem")
        self.mails.touch()
        enter = f"nsenter --mount --net --target {self.holder.pid}".split()
        self.relay = subprocess.Popen(
            [*enter, Path(sys.executable).resolve(), RELAY, "587", self.mails],
            env={**os.environ, "PYTHONPATH": str(self.network.packages)},
            stdout=subprocess.PIPE,
        )
        assert self.relay.stdout and self.relay.stdout.readline()

    def certify(self, host: str, folder: Path, key: str, certificate: str) -> None:
        shell(f"""mkdir -p {folder} && cd {folder}
            {NEW_CERTIFICATE} -subj /CN={host} -keyout {key} -out {certificate} \\
                -CA {self.network.folder}/ca.pem -CAkey {self.network.folder}/ca.key \\
                -addext subjectAltName=DNS:{host} -addext basicConstraints=CA:FALSE
            chown -R {USER} .""")

    def add_certificate(self, table: str) -> None:
        self.certify(f"{self.name}.example", self.replica / "tls", "privkey.pem", "fullchain.pem")
        with (self.replica / "quorate.toml").open("a") as config:
            config.write(table)

    def receive(self, *paths: Path) -> None:
        for path in paths:
            if path.parent != self.work:
                shell(f"cp -a {path} . && chown -hR {USER} {path.name}", self.work)

    def lose_disk(self) -> None:
        self.stop()
        # Unlike systemd, this does not wait for the database, which may still remove files.
        self.replica.rename(self.folder / "lost")
        self.replica.mkdir(0o700)
        os.chown(self.replica, USER, USER)

    def stop(self) -> None:
        while self.jobs:
            job = self.jobs.pop()
            job.terminate()
            job.wait()

    def close(self) -> None:
        self.stop()
        if self.relay:
            self.relay.terminate()
            self.relay.communicate()
        self.holder.communicate()
