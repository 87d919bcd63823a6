"""Runs one Node program on two clusters of four replicas, of which one has an outbox."""

import json
import sys
import threading
import time
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from statistics import median
from urllib.request import ProxyHandler, build_opener

from cluster import Cluster
from members import STAYING, WAIT_SECONDS_MAX, bench, resources, running

FILES = [Path("bench/programs/caller.mjs"), Path("examples/outbox/outbox.mjs")]
PROGRAM = "--files app --run 'node caller.mjs' --call-timeout 20000"
KINDS = ["single", "confirmed"]
ROUNDS, BURST, BACKLOG = 4, 2_000, 100_000


class Receiver(BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"

    def do_POST(self) -> None:
        self.rfile.read(int(self.headers["Content-Length"]))
        self.send_response_only(204)
        self.end_headers()


class Server(ThreadingHTTPServer):
    request_queue_size = 256


def post(cluster: Cluster, path: str) -> bytes:
    with build_opener(ProxyHandler({})).open(cluster.url(STAYING) + path, b"") as response:
        return bytes(response.read())


def deliver(cluster: Cluster, kind: str, count: int) -> int:
    """Makes calls, and returns the milliseconds until the last one has its result."""
    post(cluster, f"/calls/{kind}/{count}")
    for _ in range(WAIT_SECONDS_MAX * 2):
        time.sleep(0.5)
        delays = json.loads(post(cluster, "/delays"))
        if len(delays) == count:
            return int(max(delays))
    raise RuntimeError("calls were not delivered")


def writes(cluster: Cluster) -> int:
    report = bench(cluster, "-c 64 -d 10s --method POST --path /count")
    if set(report["statuses"]) != {"200"}:
        raise RuntimeError(f"writes failed: {report}")
    return int(report["requests"])


def main() -> None:
    binary, port = str(Path(sys.argv[1]).resolve()), int(sys.argv[2])
    server = Server(("127.0.0.1", 0), Receiver)
    threading.Thread(target=server.serve_forever, daemon=True).start()
    url = f"http://127.0.0.1:{server.server_port}"
    destinations = " ".join(f"--destination {kind} {url} {kind}" for kind in KINDS)
    with running(binary, port, f"{PROGRAM} --outbox {destinations}", FILES) as cluster:
        with running(binary, port + 10, PROGRAM, FILES) as peer:
            # The first round warms up.
            rounds = [(writes(cluster), writes(peer)) for _ in range(ROUNDS)][1:]
        print(f"writes in 10 s, with an empty outbox and without: {rounds}")
        print(f"median ratio: {median(own / other for own, other in rounds):.2f}")
        for kind in KINDS:
            delay = median(deliver(cluster, kind, 1) for _ in range(11))
            rate = BURST * 1_000 / deliver(cluster, kind, BURST)
            print(f"{kind}: {delay} ms from a call to its result; {rate:.0f} calls/s")
        print(f"a replica without a backlog: {resources(cluster)}")
        post(cluster, f"/calls/confirmed/{BACKLOG}")
        print(f"while it delivers {BACKLOG} calls: {resources(cluster)}")


if __name__ == "__main__":
    main()
