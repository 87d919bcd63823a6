"""Starts instances of a program as a replica does, and sends them the same requests."""

import concurrent.futures
import contextlib
import hashlib
import http.client
import os
import pathlib
import socket
import subprocess
import tempfile
import time

HERE = pathlib.Path(__file__).resolve().parent
MODULES = HERE.parent
START_MS = 1_700_000_000_000


def environment(folder, start="the first"):
    """Returns the environment that `quorate_host::agreed` sets, with a fixed secret."""
    secret = pathlib.Path(folder, "secret")
    secret.write_text("5" * 64)
    return {
        **os.environ,
        "PYTHONPATH": str(MODULES / "python"),
        "PYTHONDONTWRITEBYTECODE": "1",
        "NODE_OPTIONS": f'--require "{MODULES / "node" / "agreed.cjs"}"',
        "QUORATE_SECRET_FILE": str(secret),
        "QUORATE_START_SEED": start,
        "QUORATE_START_TIME": str(START_MS),
        "TZ": "UTC",
    }


def free_ports(count):
    """Returns free ports. All are bound at the same time, so that they differ."""
    with contextlib.ExitStack() as stack:
        probes = [stack.enter_context(socket.create_server(("127.0.0.1", 0))) for _ in range(count)]
        return [probe.getsockname()[1] for probe in probes]


@contextlib.contextmanager
def running(command, count=3, start="the first"):
    """Starts instances and yields their ports. `{port}` in the command is replaced for each."""
    with tempfile.TemporaryDirectory() as folder, contextlib.ExitStack() as stack:
        ports = free_ports(count)
        for port in ports:
            words = [word.replace("{port}", str(port)) for word in command]
            process = subprocess.Popen(words, cwd=HERE, env=environment(folder, start))
            stack.callback(process.wait)
            stack.callback(process.terminate)
        for port in ports:
            wait_for(port)
        yield ports


def wait_for(port):
    deadline = time.monotonic() + 30
    while True:
        try:
            return socket.create_connection(("127.0.0.1", port), 1).close()
        except OSError:
            if time.monotonic() > deadline:
                raise
            time.sleep(0.02)


def fetch(port, path, number=None):
    """Sends one request. With a number, it has the headers that a replica adds."""
    headers = {}
    if number is not None:
        seed = hashlib.sha256(str(number).encode()).hexdigest()
        # Two requests may have the same time.
        time_ms = START_MS + 3_600_000 + number // 2
        headers = {"Quorate-Index": number, "Quorate-Time": time_ms, "Quorate-Seed": seed}
    connection = http.client.HTTPConnection("127.0.0.1", port, timeout=30)
    with contextlib.closing(connection):
        connection.request("GET", path, headers=headers)
        response = connection.getresponse()
        body = response.read().decode()
        assert response.status == 200, body
        return body


def fetch_all(ports, path, numbers):
    """Returns each instance's responses to the same requests, which are sent eight at a time."""
    with concurrent.futures.ThreadPoolExecutor(8) as pool:
        return [list(pool.map(lambda n, at=port: fetch(at, path, n), numbers)) for port in ports]
