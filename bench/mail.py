"""Times mail from a request to a relay with STARTTLS and a login. Usage: mail.py QUORATE PORT"""

from __future__ import annotations

import json
import subprocess
import sys
import time
from pathlib import Path
from statistics import median

from cluster import PROGRAMS, Cluster, temporary_cluster

ROOT = Path(__file__).resolve().parents[1]
PROGRAM = f"--files app --run 'exec {sys.executable} mailer.py {{port}}' --mail mail:25"
SINGLES, BURST = 21, 1_000


def received(cluster: Cluster) -> list[str]:
    return (cluster.work / "mails").read_text().splitlines()


def deliver(cluster: Cluster, count: int) -> float:
    """Returns the seconds from the request until the relay has the last mail."""
    expected, began = len(received(cluster)) + count, time.time()
    cluster.write("POST", f"/{count}")
    cluster.wait("mail", lambda _replica: len(received(cluster)) >= expected)
    return float(json.loads(received(cluster)[-1])["time"]) - began


def measure(cluster: Cluster, relay_port: int) -> None:
    (cluster.work / "mails").touch()
    password = cluster.work / "password"
    password.touch(0o600)
    password.write_text("secret")
    settings = f"""
[mail]
relay = "smtp://shop@127.0.0.1:{relay_port}"
password_file = "{password}"
cacert = "{ROOT}/crates/gateway/testdata/tls/one.pem"
"""
    cluster.create("--call-timeout 60000", settings=settings)
    delays = [deliver(cluster, 1) for _ in range(SINGLES)]
    print(f"one mail: {median(delays):.2f} s, and at most {max(delays):.2f} s")
    print(f"{BURST} mails: {deliver(cluster, BURST):.1f} s")
    cluster.wait("all notes", lambda replica: replica.metric("mail_waiting") == 0)
    recipients = [json.loads(line)["to"][0] for line in received(cluster)]
    if sorted(recipients) != sorted(f"user{n}@tea.example" for n in range(SINGLES + BURST)):
        raise RuntimeError("a mail was lost or repeated")


def main() -> None:
    binary, port = str(Path(sys.argv[1]).resolve()), int(sys.argv[2])
    with temporary_cluster(binary, port, PROGRAM, [PROGRAMS / "mailer.py"]) as cluster:
        command = [sys.executable, f"{ROOT}/tests/mail/relay.py", str(port + 8), "mails"]
        with subprocess.Popen(command, cwd=cluster.work, stdout=subprocess.DEVNULL) as relay:
            try:
                measure(cluster, port + 8)
            finally:
                relay.terminate()


if __name__ == "__main__":
    main()
