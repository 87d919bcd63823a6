"""Runs the session tier on six hosts, each in its own network namespace, with TLS between all."""

from __future__ import annotations

import json
import shutil
import signal
import subprocess
import time
from collections.abc import Callable
from dataclasses import dataclass
from pathlib import Path

HOSTS = ["database", "gate", "r0", "r1", "r2", "front"]
ADDRESSES = {host: f"10.77.0.{number}" for number, host in enumerate(HOSTS, 2)}
AS_POSTGRES = ["setpriv", "--reuid=postgres", "--regid=postgres", "--clear-groups"]
WAIT_SECONDS_MAX = 400


class Wrong(Exception):
    """The tier has broken a promise."""


@dataclass
class Program:
    run: str
    # The options of the sidecars alone, and those that the client side needs too.
    own: list[str]
    shared: list[str]


def run(*command: str) -> str:
    done = subprocess.run(command, check=False, capture_output=True, text=True)
    if done.returncode != 0:
        raise Wrong(f"`{' '.join(command)}` failed: {done.stdout}{done.stderr}")
    return done.stdout.strip()


def wait_for(what: str, condition: Callable[[], bool]) -> None:
    deadline = time.monotonic() + WAIT_SECONDS_MAX
    while not condition():
        if time.monotonic() > deadline:
            raise Wrong(f"timed out waiting for {what}")
        time.sleep(0.1)


def connect_hosts() -> None:
    """Needs private namespaces for the network and for mounts. Clients use the bridge's address."""
    Path("/run/netns").mkdir(exist_ok=True)
    run("mount", "-t", "tmpfs", "tmpfs", "/run/netns")
    steps = ["link add lan up type bridge", "address add 10.77.0.1/24 dev lan"]
    for host, address in ADDRESSES.items():
        steps += [
            f"netns add {host}",
            f"link add {host} up master lan type veth peer name eth0 netns {host}",
            f"-n {host} address add {address}/24 dev eth0",
            f"-n {host} link set eth0 up",
            f"-n {host} link set lo up",
        ]
    for step in steps:
        run("ip", *step.split())


def make_certificates() -> None:
    request = "openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:prime256v1 -nodes -days 1"
    run(*f"{request} -subj /CN=ca -keyout ca.key -out ca.pem".split())
    for host, address in ADDRESSES.items():
        run(*f"""{request} -subj /CN={host} -CA ca.pem -CAkey ca.key -keyout {host}.key
            -addext subjectAltName=IP:{address} -addext basicConstraints=CA:FALSE
            -out {host}.pem""".split())
    shutil.chown("database.key", "postgres")


class Tier:
    """Its files are in the current folder. Each version has its own sidecars and client side."""

    def __init__(self, binary: Path, program: Program) -> None:
        self.binary, self.program, self.folder = str(binary), program, Path.cwd()
        self.postgres = max(Path("/usr/lib/postgresql").glob("*/bin"))
        self.tls = f"sslmode=verify-full&sslrootcert={self.folder}/ca.pem"
        self.database = f"postgres://shop@{ADDRESSES['database']}/postgres?{self.tls}"
        self.processes: dict[str, subprocess.Popen[bytes]] = {}

    def create(self, schema: str) -> None:
        connect_hosts()
        make_certificates()
        run(self.binary, "session", "--make-keys", "keys")
        Path("pg").mkdir()
        shutil.chown("pg", "postgres")
        run(*AS_POSTGRES, f"{self.postgres}/initdb", "-A", "trust", "-E", "UTF8", "pg")
        # The instances cannot reach the database directly.
        rules = [f"hostssl all shop {ADDRESSES['gate']}/32", "hostssl all all 10.77.0.1/32"]
        Path("pg/pg_hba.conf").write_text("".join(f"{rule} trust\n" for rule in rules))
        self.start_database()
        role = "CREATE ROLE shop LOGIN; GRANT CREATE ON SCHEMA public TO shop; SET ROLE shop"
        self.sql(f"{role}; {schema}")

    def sql(self, text: str) -> str:
        url = self.database.replace("//shop@", "//postgres@")
        return run(f"{self.postgres}/psql", "-XAtq", "-v", "ON_ERROR_STOP=1", url, "-c", text)

    def spawn(self, name: str, host: str, *command: str) -> None:
        with open(f"{name}.log", "wb") as log:
            inside = ["nsenter", f"--net=/run/netns/{host}", *command]
            self.processes[name] = subprocess.Popen(inside, stdout=log, stderr=log)

    def launch(self, name: str, host: str, port: int, *arguments: str) -> None:
        listen = f"--listen {ADDRESSES[host]}:{port} --tls-cert {host}.pem --tls-key {host}.key"
        self.spawn(name, host, self.binary, *arguments, *listen.split())

    def wait_until_ready(self, name: str, mark: str = "ready: ") -> None:
        def is_ready() -> bool:
            log = Path(f"{name}.log").read_text()
            if self.processes[name].poll() is not None:
                raise Wrong(f"{name} has exited: {log[-2000:]}")
            return mark in log

        wait_for(name, is_ready)

    def start_database(self) -> None:
        settings = [
            f"listen_addresses={ADDRESSES['database']}", "unix_socket_directories=", "ssl=on",
            f"ssl_cert_file={self.folder}/database.pem", f"ssl_key_file={self.folder}/database.key",
        ]
        server = [f"{self.postgres}/postgres", "-D", "pg", *(f"--{text}" for text in settings)]
        self.spawn("database", "database", *AS_POSTGRES, *server)
        self.wait_until_ready("database", "ready to accept")

    def start_gate(self) -> None:
        options = ["--keys", "keys/gate.keys", "--upstream", self.database]
        self.launch("gate", "gate", 6432, "gate", *options)
        self.wait_until_ready("gate")

    def start_sidecars(self, version: int, numbers: list[int]) -> None:
        passwords, program = Path("gate/passwords").read_text().split(), self.program
        for number in numbers:
            host = f"r{number}"
            url = f"postgres://{host}:{passwords[number]}@{ADDRESSES['gate']}:6432/postgres"
            self.launch(
                f"{host}-{version}", host, 9100 + version, "session", "--run", program.run,
                "--files", f"app-{version}", "--key", f"keys/{host}",
                "--database", f"{url}?{self.tls}", *program.own, *program.shared,
            )
        for number in numbers:
            self.wait_until_ready(f"r{number}-{version}")

    def start_front(self, version: int) -> str:
        """Returns its address."""
        sidecars = [f"--replica=https://{ADDRESSES[host]}:{9100 + version}" for host in HOSTS[2:5]]
        options = ["--cacert", "ca.pem", "--keys", "keys/client.keys", *self.program.shared]
        self.launch(f"front-{version}", "front", 8440 + version, "session", *sidecars, *options)
        self.wait_until_ready(f"front-{version}")
        return f"{ADDRESSES['front']}:{8440 + version}"

    def stop(self, name: str) -> None:
        process = self.processes.pop(name)
        # With SIGTERM, PostgreSQL would wait for the gate's connections.
        process.send_signal(signal.SIGINT if name == "database" else signal.SIGTERM)
        if process.wait(WAIT_SECONDS_MAX) != 0:
            raise Wrong(f"{name} did not stop cleanly")

    def check_log(self, files: list[Path]) -> dict[str, int]:
        options = ["--output", "json", "--keys", "keys/gate.keys", "--check-log"]
        return dict(json.loads(run(self.binary, "gate", *options, *map(str, files))))

    def close(self) -> None:
        for name, process in self.processes.items():
            process.send_signal(signal.SIGINT if name == "database" else signal.SIGTERM)
        for process in self.processes.values():
            process.wait()
