#!/usr/bin/env python3
"""Operates the session tier on six hosts as the manual says, while clients place orders.

    tests/session/hosts/operate.py BINARY flask|spring

It deploys, stops each part, and archives the audit log. No order may be lost or doubled. Neither
the deployment, nor a sidecar's stop, nor a new file of the log may fail a request.

It needs root, Debian's PostgreSQL, `ip` and `openssl`. `flask` needs the packages of
../requirements.txt in this interpreter, and `spring` needs Maven. The exit code 3 says that
namespaces are not permitted. KEEP=1 keeps the folder with the logs.
"""

from __future__ import annotations

import ctypes
import http.client
import json
import os
import shutil
import ssl
import sys
import tempfile
import threading
import time
import uuid
from collections import Counter
from collections.abc import Callable, Iterator
from contextlib import closing, contextmanager
from pathlib import Path

from tier import Program, Tier, Wrong, run, wait_for

HERE = Path(__file__).resolve().parent
CLIENTS, ORDERS_PER_STEP, LARGE_BYTES = 3, 20, 1 << 20
NEW_MOUNTS, NEW_NETWORK = 0x20000, 0x40000000
SCHEMA = """
    CREATE SEQUENCE orders_seq INCREMENT 50;
    CREATE TABLE orders (id bigint PRIMARY KEY, customer text, note text);
    CREATE TABLE stock AS SELECT 1 AS id, 0 AS sold"""


class Clients:
    """Each client repeats its order under one key, until it learns that the order is stored."""

    def __init__(self, front: str) -> None:
        self.front, self.note, self.is_ending = front, "", False
        self.trust = ssl.create_default_context(cafile="ca.pem")
        self.placed: list[str] = []
        self.failures: list[str] = []
        self.versions: set[str] = set()
        self.threads = [threading.Thread(target=self.shop, daemon=True) for _ in range(CLIENTS)]
        for thread in self.threads:
            thread.start()

    def attempt(self, customer: str, note: str) -> str | None:
        """Returns what went wrong."""
        headers = {"Content-Type": "application/json", "Idempotency-Key": customer}
        body = json.dumps({"customer": customer, "note": note})
        try:
            with closing(http.client.HTTPSConnection(self.front, context=self.trust)) as connection:
                connection.request("POST", "/orders", body, headers)
                response = connection.getresponse()
                text = response.read().decode()
        except (OSError, http.client.HTTPException) as error:
            return type(error).__name__
        if response.status == 201:
            self.versions.add(json.loads(text)["version"])
        elif "idempotency-key-had-effect" not in text:
            return str(response.status)
        return None

    def shop(self) -> None:
        while not self.is_ending:
            customer, note = str(uuid.uuid4()), self.note
            while failure := self.attempt(customer, note):
                self.failures.append(failure)
                time.sleep(0.2)
            self.placed.append(customer)
            time.sleep(0.05)

    def wait_for_orders(self, when: str) -> None:
        count = len(self.placed) + ORDERS_PER_STEP
        wait_for(f"orders {when}", lambda: len(self.placed) >= count)

    @contextmanager
    def during(self, step: str, may_fail: bool = False) -> Iterator[None]:
        orders, failures, start = len(self.placed), len(self.failures), time.monotonic()
        yield
        self.wait_for_orders(f"after {step}")
        failed, seconds = dict(Counter(self.failures[failures:])), time.monotonic() - start
        print(f"{step}: {len(self.placed) - orders} orders in {seconds:.0f} s, failed: {failed}")
        if failed and not may_fail:
            raise Wrong(f"{step} failed requests")

    def end(self) -> None:
        self.is_ending = True
        wait_for("the last orders", lambda: not any(each.is_alive() for each in self.threads))


def prepare(name: str) -> Program:
    """Writes two versions of the shop."""
    if name == "flask":
        file = HERE / "shop.py"
        program = Program(f"{sys.executable} -m flask --app shop run --port {{port}}", [], [])
    else:
        shutil.copytree(HERE / "spring", "spring")
        run("mvn", "--quiet", "--batch-mode", "--file", "spring/pom.xml", "package")
        file = Path("spring/target/shop.jar")
        program = Program(
            "java -XX:TieredStopAtLevel=1 -jar shop.jar --server.port={port}",
            ["--agree", "trace,namespaces,java", "--start-time", "360"], ["--workers", "1"],
        )
    for version in ["1", "2"]:
        Path(f"app-{version}").mkdir()
        Path(f"app-{version}/version").write_text(version)
        shutil.copy(file, f"app-{version}")
    return program


def operate(tier: Tier) -> str:
    tier.create(SCHEMA)
    tier.start_gate()
    tier.start_sidecars(1, [0, 1, 2])
    clients = Clients(tier.start_front(1))
    clients.wait_for_orders("at the start")
    with clients.during("the deployment"):
        tier.start_sidecars(2, [0, 1, 2])
        clients.front = tier.start_front(2)
        wait_for("the new version", lambda: "2" in clients.versions)
        for name in ["front-1", "r0-1", "r1-1", "r2-1"]:
            tier.stop(name)
    for number in range(3):
        with clients.during(f"a stop of sidecar {number}"):
            tier.stop(f"r{number}-2")
            tier.start_sidecars(2, [number])
    starts: dict[str, Callable[[], object]] = {
        "front-2": lambda: tier.start_front(2),
        "gate": tier.start_gate,
        "database": tier.start_database,
    }
    for name, start in starts.items():
        with clients.during(f"a stop of {name}", may_fail=True):
            tier.stop(name)
            start()
    with clients.during("a new file of the audit log"):
        clients.note = "x" * LARGE_BYTES
        wait_for("a full file", Path("gate/audit.log.1").exists)
        clients.note = ""
        archived = Path("gate/audit.log.1").rename("archived.1")
    with clients.during("a start without the archived file", may_fail=True):
        tier.stop("gate")
        tier.start_gate()
    clients.end()
    # No process that has cached the first order's response still runs.
    if failure := clients.attempt(clients.placed[0], ""):
        raise Wrong(f"a late retry got {failure}")
    stored = tier.sql("SELECT customer FROM orders").split()
    sold = int(tier.sql("SELECT sold FROM stock"))
    if sorted(stored) != sorted(clients.placed) or sold != len(stored):
        raise Wrong(f"{len(clients.placed)} orders were placed, {len(stored)} stored, {sold} sold")
    later = sorted(Path("gate").glob("audit.log.*"))
    log = tier.check_log([archived, *later, Path("gate/audit.log")])
    if log["committed"] < len(stored) or log["signed"] != log["operations"]:
        raise Wrong(f"the audit log lacks commits or signatures: {log}")
    return f"{len(stored)} orders, none lost or doubled"


def main() -> int:
    binary, folder = Path(sys.argv[1]).resolve(), Path(tempfile.mkdtemp())
    folder.chmod(0o755)
    os.chdir(folder)
    try:
        # Maven needs the machine's network.
        tier = Tier(binary, prepare(sys.argv[2]))
        if ctypes.CDLL(None).unshare(NEW_MOUNTS | NEW_NETWORK) != 0:
            print("not tried: namespaces are not permitted")
            return 3
        run("mount", "--make-rprivate", "/")
        with closing(tier):
            print(f"right: {operate(tier)}")
        return 0
    except Wrong as error:
        print(f"wrong: {error}")
        return 1
    finally:
        if os.environ.get("KEEP"):
            print(f"the logs are in {folder}", file=sys.stderr)
        else:
            shutil.rmtree(folder)


if __name__ == "__main__":
    sys.exit(main())
