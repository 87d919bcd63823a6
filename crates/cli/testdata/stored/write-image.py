#!/usr/bin/env python3
"""Has a release write a development cluster that runs an image with a volume and variables.

    write-image.py [--with-dump | --compose] QUORATE FOLDER

The image holds only `image.c`, compiled, and one initial value in its volume. The clients write past
two checkpoints. Then the cluster stops, and FOLDER gets `cluster.tar.xz` and `expected.json`.

With `--with-dump`, that store is a further image with a dump script, behind a program with `timers`.
Both are `images.c`. The clients write past a checkpoint, a dump and another checkpoint.

With `--compose`, a Compose file adds a worker, a shared volume, a mounted file and mail to those.
All services are `compose.c`. The worker sends four mails, the last one after the last switch.
"""

from __future__ import annotations

import argparse
import hashlib
import io
import json
import re
import socketserver
import subprocess
import tarfile
import tempfile
import threading
import time
import urllib.request
from pathlib import Path

PORTS = {"image": 18_520, "with-dump": 18_530, "compose": 18_540}
RELAY_PORT = 18_549
INTERVAL_WITH_DUMP = 16
INITIAL = "from the image"
KEY = '"5b1f0c52-7a3e-4d9b-8c64-e2a90d7f3b18"'
KEYED_HEADERS = {"Idempotency-Key": KEY, "Content-Type": "text/plain"}
COMPOSE = f"""
services:
  web:
    x-quorate: {{file: image.tar}}
    ports: ["8000:8000"]
    volumes: [queue:/queue, ./site.conf:/etc/site.conf:ro]
    depends_on: [db]
  worker:
    x-quorate: {{file: image.tar}}
    command: [/server, worker]
    restart: always
    volumes: [queue:/queue]
  db:
    x-quorate: {{file: db.tar, dump: ./dump}}
    environment: {{SECRET: only-for-tests}}
    tmpfs: /run
volumes:
  queue:
x-quorate:
  mail: localhost:25
  checkpoint-entries: {INTERVAL_WITH_DUMP}
  dump-entries: {2 * INTERVAL_WITH_DUMP}
"""


class Relay(socketserver.StreamRequestHandler):
    """A mail server that takes every mail."""

    mails = 0

    def handle(self) -> None:
        self.wfile.write(b"220 relay\r\n")
        for line in self.rfile:
            if line == b"DATA\r\n":
                self.wfile.write(b"354 go on\r\n")
                while self.rfile.readline() not in (b".\r\n", b""):
                    pass
                Relay.mails += 1
            self.wfile.write(b"250 ok\r\n")


def pack(files: dict[str, bytes]) -> bytes:
    packed = io.BytesIO()
    with tarfile.open(fileobj=packed, mode="w") as archive:
        for name, data in files.items():
            entry = tarfile.TarInfo(name)
            entry.size = len(data)
            entry.mode = 0o755
            entry.mtime = 1_700_000_000
            archive.addfile(entry, io.BytesIO(data))
    return packed.getvalue()


def compile_server(work: Path, source: str) -> bytes:
    options = ["-Os", "-static", "-nostdlib", "-ffreestanding", "-fno-stack-protector", "-s"]
    path = Path(__file__).with_name(source)
    subprocess.run(["cc", *options, "-o", work / "server", path], check=True)
    return (work / "server").read_bytes()


def write_image(path: Path, files: dict[str, bytes], command: list[str], port: int) -> None:
    layer = pack(files)
    process = {
        "Cmd": command,
        "Env": ["STORE=/data", "SECRET=overridden"],
        "ExposedPorts": {f"{port}/tcp": {}},
        "Volumes": {"/data": {}},
    }
    layers = {"type": "layers", "diff_ids": [f"sha256:{hashlib.sha256(layer).hexdigest()}"]}
    config = {"architecture": "amd64", "os": "linux", "config": process, "rootfs": layers}
    encoded = json.dumps(config).encode()
    name = f"{hashlib.sha256(encoded).hexdigest()}.json"
    manifest = json.dumps([{"Config": name, "Layers": ["layer.tar"]}]).encode()
    image = pack({"manifest.json": manifest, name: encoded, "layer.tar": layer})
    path.write_bytes(image)


def prepare_image(work: Path) -> str:
    """Returns the options for `init`."""
    files = {"server": compile_server(work, "image.c"), "data/_kv_initial": INITIAL.encode()}
    write_image(work / "image.tar", files, ["/server"], 80)
    return f"{name_image(work)} --checkpoint-entries 20"


def name_image(work: Path) -> str:
    (work / "variables.env").write_text("SECRET=only-for-tests\n")
    return "--image image.tar --env-file variables.env"


def write_images(work: Path, source: str) -> None:
    server = {"server": compile_server(work, source)}
    write_image(work / "image.tar", {**server, "data/served": b""}, ["/server", "front"], 8000)
    write_image(work / "db.tar", {**server, "data/_kv_initial": INITIAL.encode()}, ["/server"], 80)
    (work / "dump").write_text("#!/server\n")


def prepare_images(work: Path) -> str:
    """Returns the options for `init`."""
    write_images(work, "images.c")
    intervals = f"--checkpoint-entries {INTERVAL_WITH_DUMP} --dump-entries {2 * INTERVAL_WITH_DUMP}"
    further = "--with db=db.tar --dump db=./dump --agree trace,namespaces,settle,timers"
    return f"{name_image(work)} {further} {intervals}"


def prepare_compose(work: Path) -> str:
    """Starts the relay, and returns the options for `init`."""
    write_images(work, "compose.c")
    (work / "compose.yaml").write_text(COMPOSE)
    (work / "site.conf").write_text("blue")
    relay = socketserver.ThreadingTCPServer(("127.0.0.1", RELAY_PORT), Relay)
    relay.daemon_threads = True
    threading.Thread(target=relay.serve_forever, daemon=True).start()
    return f"compose.yaml --relay smtp://127.0.0.1:{RELAY_PORT}"


def last_start(log: Path) -> int:
    """Returns the entry at which an instance last started. The metrics show only dumps."""
    return max(map(int, re.findall(r"was restored from=(\d+)", log.read_text())), default=0)


def wait_for_checkpoint(work: Path, entry: int) -> None:
    """Waits for the checkpoint that is due by this entry. Its votes would otherwise come late."""
    due = entry - entry % INTERVAL_WITH_DUMP
    deadline = time.monotonic() + 120
    while any(last_start(work / f"cluster/r{number}/replica.log") < due for number in range(4)):
        assert time.monotonic() < deadline, f"no checkpoint after entry {due}"
        time.sleep(0.1)


def put(port: int, path: str, body: str, headers: dict[str, str]) -> int:
    """Returns the entry of the write."""
    url = f"http://127.0.0.1:{port}{path}"
    request = urllib.request.Request(url, body.encode(), headers, method="PUT")
    with urllib.request.urlopen(request, timeout=60) as response:
        assert response.status == 201
        return int(response.headers["quorate-index"])


def wait_for_mail(work: Path, port: int, count: int) -> None:
    """Lets the worker send what is queued, and waits until the log says that it has gone."""
    time.sleep(1)
    put(port, "/kv/pause", "", {})
    deadline = time.monotonic() + 120
    while Relay.mails < count or list(work.glob("cluster/r?/data/mail/[!n]*")):
        assert time.monotonic() < deadline, "a mail has not left"
        time.sleep(0.1)


def write_values(work: Path, kind: str) -> dict[str, object]:
    port = PORTS[kind]
    values = {"initial": INITIAL}
    for number in range(48):
        has_mail = kind == "compose" and number % 12 == 11
        key = f"mail{number // 12}" if has_mail else f"k{number % 29}"
        values[key] = f"value {number} of {key}"
        entry = put(port, f"/kv/{key}", values[key], {})
        if has_mail:
            wait_for_mail(work, port, number // 12 + 1)
        if kind != "image":
            wait_for_checkpoint(work, entry)
            # Pauses of several lengths let the program's timer fire before some requests.
            time.sleep(number % 4 * 0.02)
    index = put(port, "/kv/keyed", "once", KEYED_HEADERS)
    headers = list(KEYED_HEADERS.items())
    keyed = {"path": "/kv/keyed", "headers": headers, "body": "once", "status": 201, "index": index}
    return {"values": values, "keyed": keyed}


def main(quorate: Path, folder: Path, work: Path, kind: str) -> None:
    prepare = {"image": prepare_image, "with-dump": prepare_images, "compose": prepare_compose}
    options = prepare[kind](work).split()
    environment = {"HOME": str(work)}
    init = [str(quorate), "init", "--dir", "cluster", "--port", str(PORTS[kind]), *options]
    subprocess.run(init, cwd=work, env=environment, check=True)
    start = [str(quorate), "--output", "json", "dev", "--dir", "cluster"]
    with subprocess.Popen(start, cwd=work, env=environment, stdout=subprocess.PIPE) as dev:
        try:
            assert dev.stdout and json.loads(dev.stdout.readline())["event"] == "ready"
            expected = write_values(work, kind)
        finally:
            dev.terminate()
    folder.mkdir(exist_ok=True)
    (folder / "expected.json").write_text(json.dumps(expected, indent=1) + "\n")
    archive = ["tar", "--exclude=*.log", "-cJf", str(folder / "cluster.tar.xz"), "cluster"]
    subprocess.run(archive, cwd=work, check=True)


parser = argparse.ArgumentParser()
parser.add_argument("--with-dump", dest="kind", action="store_const", const="with-dump")
parser.add_argument("--compose", dest="kind", action="store_const", const="compose")
parser.set_defaults(kind="image")
parser.add_argument("quorate", type=Path)
parser.add_argument("folder", type=Path)
given = parser.parse_args()
with tempfile.TemporaryDirectory() as temporary:
    main(given.quorate.resolve(), given.folder.resolve(), Path(temporary), given.kind)
