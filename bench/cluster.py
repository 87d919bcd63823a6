"""Runs the replicas of one cluster on this machine, for all benchmarks in Python."""

from __future__ import annotations

import contextlib
import http.client
import json
import os
import re
import shlex
import shutil
import subprocess
import sys
import tempfile
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any, Callable, Iterable, Iterator, Sequence

MB = 1_000_000
OPERATIONS_PORT_OFFSET = 100
WAIT_SECONDS_MAX = 300
STOP_SECONDS_MAX = 30
POLICY = "--policy cluster/policy.txt"
PROGRAMS = Path(__file__).resolve().parent / "programs"
FAILURES = (RuntimeError, OSError, http.client.HTTPException, subprocess.TimeoutExpired)


class Replica:
    """The process of a replica or a sequencer."""

    def __init__(self, command: list[str], folder: Path, port: int) -> None:
        self.folder, self.port = folder, port
        self.config = folder / "quorate.toml"
        self.log = folder.with_suffix(".log")
        self.command = [*command, "--config", str(self.config)]
        self.start()

    def start(self) -> None:
        with open(self.log, "a") as log:
            self.process = subprocess.Popen(self.command, stdout=log, stderr=log)

    def stop(self) -> None:
        self.process.terminate()
        with contextlib.suppress(subprocess.TimeoutExpired):
            self.process.wait(STOP_SECONDS_MAX)
        self.process.kill()
        self.process.wait()

    def metric(self, name: str) -> float:
        _, text = call(self.port + OPERATIONS_PORT_OFFSET, "GET", "/metrics")
        return find_number(f"quorate_{name}", text)

    def is_ready(self) -> bool:
        with contextlib.suppress(ConnectionError):
            return call(self.port + OPERATIONS_PORT_OFFSET, "GET", "/readyz")[0] == 200
        return False

    def process_file(self, name: str) -> str:
        return Path(f"/proc/{self.process.pid}/{name}").read_text()

    def io_mb(self, name: str) -> float:
        return find_number(f"{name}:", self.process_file("io")) / MB

    def memory_mb(self, name: str) -> float:
        return find_number(f"{name}:", self.process_file("status")) * 1024 / MB

    def processor_seconds(self) -> float:
        user, system = self.process_file("stat").rpartition(")")[2].split()[11:13]
        return (int(user) + int(system)) / os.sysconf("SC_CLK_TCK")

    def files(self, pattern: str) -> list[Path]:
        return sorted((self.folder / "data").glob(pattern))

    def newest_state(self) -> int:
        """Returns the entry of the newest hashed state. 0.5.0 has no metrics of checkpoints."""
        paths = self.files("versions/state-*")
        return max((int(path.name.split("-")[1]) for path in paths), default=0)

    def state_mb(self) -> float:
        return sum(path.lstat().st_size for path in self.files("program/work/**/*")) / MB

    def count_states(self) -> int:
        paths = self.files("versions/kept-*") + self.files("versions/state-*")
        return len({path.name.split("-")[1] for path in paths})


class Cluster:
    """Replica N has the folder `cluster/rN` in `work`, and its gateway on `port` + N.

    `program` has the options that `init` and `join` need for the program, and is empty for `kv`.
    """

    def __init__(self, binary: str, work: Path, port: int, program: str) -> None:
        self.binary, self.work, self.port, self.program = binary, work, port, program
        self.replicas: dict[int, Replica] = {}

    def folder(self, number: int) -> Path:
        return self.work / f"cluster/r{number}"

    def url(self, number: int) -> str:
        return f"http://127.0.0.1:{self.port + number}"

    def run(self, line: str, check: bool = True) -> Any:
        """Runs a command of `quorate`, and returns the first line of its output, parsed."""
        command = [self.binary, "--output", "json", *shlex.split(line)]
        done = subprocess.run(command, cwd=self.work, capture_output=True, text=True, check=False)
        if check and done.returncode:
            raise RuntimeError(f"{line}: {done.stdout}{done.stderr}")
        return json.loads(done.stdout.partition("\n")[0] or "{}")

    def create(
        self, options: str = "", count: int = 4, settings: str = "", edition: int | None = None
    ) -> None:
        """Starts the first `count` replicas of a new chain, with further lines of configuration."""
        self.run(f"init --dir cluster --port {self.port} {self.program} {options}")
        for number in range(count):
            config = self.folder(number) / "quorate.toml"
            text = config.read_text()
            if edition is not None:
                text = re.sub(r'"edition-\d+"', f'"edition-{edition}"', text)
            config.write_text(text + settings)
            self.start(number)
        self.wait_until_serving()

    def start(self, number: int, launcher: Sequence[str] = (), flags: Sequence[str] = ()) -> None:
        command = [*launcher, self.binary, "start", *flags]
        self.replicas[number] = Replica(command, self.folder(number), self.port + number)

    def restart(self, number: int) -> None:
        self.replicas[number].stop()
        self.replicas[number].start()
        self.wait_until_serving()

    def stop(self) -> None:
        with ThreadPoolExecutor(max(1, len(self.replicas))) as pool:
            list(pool.map(Replica.stop, self.replicas.values()))

    def wait(
        self,
        what: str,
        condition: Callable[[Replica], bool],
        seconds: int = WAIT_SECONDS_MAX,
        pause_seconds: float = 0.05,
    ) -> None:
        """Waits until the condition has held for each replica."""
        deadline = time.monotonic() + seconds
        for number, replica in self.replicas.items():
            while not condition(replica):
                if replica.process.poll() is not None:
                    raise RuntimeError(f"r{number} exited before {what}")
                if time.monotonic() > deadline:
                    raise TimeoutError(f"r{number} waited {seconds} s for {what}")
                time.sleep(pause_seconds)

    def wait_until_serving(self) -> None:
        self.wait("readiness", Replica.is_ready)
        if self.program:
            self.wait("its instance", lambda replica: replica.metric("copy_in_step") == 1)

    def write(self, method: str, path: str, body: bytes = b"") -> float:
        """Sends a request to the first replica. Returns the seconds until the response."""
        began = time.monotonic()
        status, text = call(self.port, method, path, body)
        if status >= 300:
            raise RuntimeError(f"{method} {path}: {status} {text}")
        return time.monotonic() - began

    def agree(self, change: str, proposer: int) -> None:
        """Has one replica propose a change of members, and all others accept it."""
        proposed = self.run(f"propose {change} --config cluster/r{proposer}/quorate.toml")
        for number in self.replicas:
            if number != proposer:
                self.run(f"accept {proposed['proposal']} --config cluster/r{number}/quorate.toml")

    def admit(self, number: int, change: str, proposer: int) -> None:
        """Creates and starts the member that a change such as `add` or `replace r3` needs."""
        folder, address = f"cluster/r{number}", f"--host 127.0.0.1 --port {self.port + number}"
        self.run(f"member new --name org-{number}.example/r0 {address} --dir {folder}")
        self.agree(f"{change} --member {folder}/member.toml", proposer)
        self.run(f"join {self.url(proposer)} {POLICY} --dir {folder} {self.program}")
        self.start(number)


@contextlib.contextmanager
def temporary_cluster(
    binary: str,
    port: int,
    program: str = "",
    files: Iterable[Path] = (),
    parent: Path | None = None,
) -> Iterator[Cluster]:
    """Gives a cluster a new folder, with the files in `app`, and stops its replicas at the end.

    A failure ends the script, with the last lines of each replica's log.
    """
    with tempfile.TemporaryDirectory(prefix="quorate-bench-", dir=parent) as folder:
        cluster = Cluster(binary, Path(folder).resolve(), port, program)
        (cluster.work / "app").mkdir()
        for file in files:
            shutil.copy(file, cluster.work / "app")
        try:
            yield cluster
        except FAILURES as error:
            for log in sorted(cluster.work.glob("cluster/*.log")):
                print(log.name, *log.read_text().splitlines()[-8:], sep="\n  ", file=sys.stderr)
            sys.exit(f"{sys.argv[0]}: {error}")
        finally:
            cluster.stop()


def call(port: int, method: str, path: str, body: bytes | None = None) -> tuple[int, str]:
    connection = http.client.HTTPConnection("127.0.0.1", port, timeout=WAIT_SECONDS_MAX)
    with contextlib.closing(connection):
        connection.request(method, path, body)
        response = connection.getresponse()
        return response.status, response.read().decode(errors="replace")


def find_number(name: str, text: str) -> float:
    found = re.search(rf"^{name}\s+(\S+)", text, re.MULTILINE)
    if not found:
        raise RuntimeError(f"a replica does not report {name}")
    return float(found[1])
