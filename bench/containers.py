"""Compares the cost of a start and of a request under editions 5 and 6.

    python3 bench/containers.py QUORATE compose.yaml requests.jsonl

The doctor serves one instance, so no consensus dilutes the ratios. The requests are sent once, and
those without a method are then repeated. The processor time is that of the whole machine, which
must be idle.
"""

from __future__ import annotations

import argparse
import http.client
import json
import os
import signal
import statistics
import subprocess
import tempfile
import time
from pathlib import Path
from typing import Any

EDITIONS = (5, 6)
POLL_SECONDS = 0.01


def now() -> tuple[float, float]:
    """Returns the real time, and the seconds for which the machine's processors were busy."""
    user, nice, system = Path("/proc/stat").read_text().split()[1:4]
    return time.monotonic(), (int(user) + int(nice) + int(system)) / os.sysconf("SC_CLK_TCK")


def since(began: tuple[float, float], count: int = 1) -> list[float]:
    return [1000 * (end - start) / count for start, end in zip(began, now())]


def send(connection: http.client.HTTPConnection, request: dict[str, Any]) -> None:
    body = request.get("body")
    text = body if body is None or isinstance(body, str) else json.dumps(body)
    method = request.get("method", "GET")
    connection.request(method, request["path"], text, request.get("headers", {}))
    response = connection.getresponse()
    response.read()
    if response.status >= 400:
        raise RuntimeError(f"{request['path']} gives {response.status}")


def measure(options: argparse.Namespace, edition: int, scratch: Path) -> list[float]:
    """Returns the real and the busy milliseconds of the start, and then those of a request."""
    requests = [json.loads(line) for line in options.requests.read_text().splitlines()]
    repeated = [request for request in requests if "method" not in request] * options.repeats
    words = [options.quorate, "doctor", "determinism", options.compose, "--edition", str(edition)]
    words += ["--record", str(scratch / "recorded"), "--port", str(options.port)]
    log = scratch / "log"
    with log.open("w") as output:
        variables = {**os.environ, "TMPDIR": str(scratch)}
        doctor = subprocess.Popen(words, env=variables, stdout=output, stderr=output)
    try:
        began = None
        while "\nrecording" not in f"\n{log.read_text()}":
            if doctor.poll() is not None:
                raise RuntimeError(log.read_text())
            # The images are unpacked before the first of them has any output.
            if not began and any(scratch.glob("*/*/output*.log")):
                began = now()
            time.sleep(POLL_SECONDS)
        start = since(began or now())
        connection = http.client.HTTPConnection("127.0.0.1", options.port)
        for request in requests + repeated[: len(repeated) // 10]:
            send(connection, request)
        began = now()
        for request in repeated:
            send(connection, request)
        return start + since(began, len(repeated))
    finally:
        # The first signal ends the recording, and the second the check.
        while doctor.poll() is None:
            doctor.send_signal(signal.SIGINT)
            time.sleep(2)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("quorate")
    parser.add_argument("compose")
    parser.add_argument("requests", type=Path)
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--repeats", type=int, default=200)
    parser.add_argument("--port", type=int, default=7400)
    options = parser.parse_args()
    found: dict[int, list[list[float]]] = {edition: [] for edition in EDITIONS}
    for _round in range(options.rounds):
        for edition in EDITIONS:
            with tempfile.TemporaryDirectory() as scratch:
                found[edition].append(measure(options, edition, Path(scratch)))
            print(edition, [round(value, 2) for value in found[edition][-1]], flush=True)
    old, new = ([statistics.median(it) for it in zip(*found[edition])] for edition in EDITIONS)
    names = ["a start", "its processor time", "a request", "its processor time"]
    for name, before, after in zip(names, old, new):
        print(f"{name:20} {before:9.2f} ms {after:9.2f} ms   ratio {after / before:.2f}")


if __name__ == "__main__":
    main()
