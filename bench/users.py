"""Compares the processor time of a signed person's write to Flask with that of an unsigned one.

Usage: users.py QUORATE PORT. It needs Flask and gunicorn.

Two clusters run `programs/notes.py`, one of them with `users`. Each has a proxy, which gets the
same requests. The time is that of the proxy and of four replicas with their instances.
"""

from __future__ import annotations

import contextlib
import http.client
import importlib.util
import json
import os
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from statistics import median
from typing import Iterator

from busy import tree_ticks
from cluster import POLICY, PROGRAMS, Cluster, temporary_cluster

PROGRAM = f"--files app --run 'exec {sys.executable} -m gunicorn -b 127.0.0.1:$PORT notes:app'"
ROUNDS, WRITES, PROXY_OFFSET = 5, 500, 8

# What Chromium sends with a form, behind a sign-on.
HEADERS = {
    "X-User": "ana",
    "Accept": "text/html,application/xhtml+xml,application/xml;q=0.9,*/*;q=0.8",
    "Accept-Language": "en-US,en;q=0.9",
    "Cache-Control": "max-age=0",
    "Content-Type": "application/x-www-form-urlencoded",
    "Sec-Fetch-Dest": "document",
    "Sec-Fetch-Mode": "navigate",
    "Sec-Fetch-Site": "same-origin",
    "Sec-Fetch-User": "?1",
}


class Side:
    """A cluster with its proxy."""

    def __init__(self, cluster: Cluster, proxy: subprocess.Popen[bytes]) -> None:
        self.port = cluster.port + PROXY_OFFSET
        self.processes = [proxy, *(replica.process for replica in cluster.replicas.values())]

    def write(self, count: int) -> None:
        with contextlib.closing(http.client.HTTPConnection("127.0.0.1", self.port)) as connection:
            for _ in range(count):
                connection.request("PUT", "/kv/upload", b"title=tea&text=" + b"a" * 500, HEADERS)
                response = connection.getresponse()
                if response.read() or response.status != 204:
                    raise RuntimeError(f"a write got {response.status}")

    def ticks(self) -> int:
        return sum(tree_ticks(str(process.pid)) for process in self.processes)

    def measure(self, clients: int) -> float:
        """Returns the milliseconds of processor time per write."""
        before = self.ticks()
        with ThreadPoolExecutor(clients) as pool:
            list(pool.map(self.write, [WRITES // clients] * clients))
        return (self.ticks() - before) / os.sysconf("SC_CLK_TCK") * 1_000 / WRITES


@contextlib.contextmanager
def side(binary: str, port: int, is_signed: bool) -> Iterator[Side]:
    with temporary_cluster(binary, port, PROGRAM, [PROGRAMS / "notes.py"]) as cluster:
        organisation = {"url": "http://acme", "keys": [cluster.run("keygen acme.key")["public"]]}
        users = {"header": "Remote-User", "organisations": {"acme": organisation}}
        (cluster.work / "users.yaml").write_text(json.dumps(users))
        cluster.create("--call-timeout 60000" + (" --users users.yaml" if is_signed else ""))
        line = f"proxy {POLICY} --listen 127.0.0.1:{port + PROXY_OFFSET} {cluster.url(0)}"
        if is_signed:
            line += " --insecure-http --sign acme.key --user-header X-User --log proxy.log"
        command = [binary, *line.split()]
        with subprocess.Popen(command, cwd=cluster.work, stdout=subprocess.PIPE) as proxy:
            try:
                if proxy.stdout is None or not proxy.stdout.readline():
                    raise RuntimeError("the proxy did not start")
                yield Side(cluster, proxy)
            finally:
                proxy.terminate()


def main() -> None:
    if not all(map(importlib.util.find_spec, ["flask", "gunicorn"])):
        sys.exit("not tried: install Flask and gunicorn")
    binary, port = str(Path(sys.argv[1]).resolve()), int(sys.argv[2])
    with side(binary, port, False) as unsigned, side(binary, port + 10, True) as signed:
        unsigned.write(100)
        signed.write(100)
        for clients in [1, 10]:
            rounds = [(unsigned.measure(clients), signed.measure(clients)) for _ in range(ROUNDS)]
            ratios = [of_signed / of_unsigned for of_unsigned, of_signed in rounds]
            of_unsigned, of_signed = (median(times) for times in zip(*rounds))
            print(
                f"{clients} clients: {of_unsigned:.1f} ms unsigned, {of_signed:.1f} ms signed, "
                f"ratio {median(ratios):.2f} ({min(ratios):.2f} to {max(ratios):.2f})"
            )


if __name__ == "__main__":
    main()
