#!/usr/bin/env python3
"""Has a release write a development cluster that runs an image with a volume and variables.

    write-image.py QUORATE FOLDER

The image holds only `image.c`, compiled, and one initial value in its volume. The clients write past
two checkpoints. Then the cluster stops, and FOLDER gets `cluster.tar.xz` and `expected.json`.
"""

from __future__ import annotations

import hashlib
import io
import json
import subprocess
import sys
import tarfile
import tempfile
import urllib.request
from pathlib import Path

PORT = 18_520
INITIAL = "from the image"
KEY = '"5b1f0c52-7a3e-4d9b-8c64-e2a90d7f3b18"'
KEYED_HEADERS = {"Idempotency-Key": KEY, "Content-Type": "text/plain"}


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


def build_image(work: Path) -> None:
    options = ["-Os", "-static", "-nostdlib", "-ffreestanding", "-fno-stack-protector", "-s"]
    source = Path(__file__).with_name("image.c")
    subprocess.run(["cc", *options, "-o", work / "server", source], check=True)
    layer = pack({"server": (work / "server").read_bytes(), "data/_kv_initial": INITIAL.encode()})
    process = {
        "Cmd": ["/server"],
        "Env": ["STORE=/data", "SECRET=overridden"],
        "ExposedPorts": {"80/tcp": {}},
        "Volumes": {"/data": {}},
    }
    layers = {"type": "layers", "diff_ids": [f"sha256:{hashlib.sha256(layer).hexdigest()}"]}
    config = {"architecture": "amd64", "os": "linux", "config": process, "rootfs": layers}
    encoded = json.dumps(config).encode()
    name = f"{hashlib.sha256(encoded).hexdigest()}.json"
    manifest = json.dumps([{"Config": name, "Layers": ["layer.tar"]}]).encode()
    image = pack({"manifest.json": manifest, name: encoded, "layer.tar": layer})
    (work / "image.tar").write_bytes(image)


def put(path: str, body: str, headers: dict[str, str]) -> int:
    """Returns the entry of the write."""
    url = f"http://127.0.0.1:{PORT}{path}"
    request = urllib.request.Request(url, body.encode(), headers, method="PUT")
    with urllib.request.urlopen(request, timeout=60) as response:
        assert response.status == 201
        return int(response.headers["quorate-index"])


def write_values() -> dict[str, object]:
    values = {"initial": INITIAL}
    for number in range(48):
        key = f"k{number % 29}"
        values[key] = f"value {number} of {key}"
        put(f"/kv/{key}", values[key], {})
    index = put("/kv/keyed", "once", KEYED_HEADERS)
    headers = list(KEYED_HEADERS.items())
    keyed = {"path": "/kv/keyed", "headers": headers, "body": "once", "status": 201, "index": index}
    return {"values": values, "keyed": keyed}


def main(quorate: Path, folder: Path, work: Path) -> None:
    build_image(work)
    (work / "variables.env").write_text("SECRET=only-for-tests\n")
    environment = {"HOME": str(work)}
    init = [str(quorate), "init", "--dir", "cluster", "--port", str(PORT), "--image", "image.tar"]
    init += ["--env-file", "variables.env", "--checkpoint-entries", "20"]
    subprocess.run(init, cwd=work, env=environment, check=True)
    start = [str(quorate), "--output", "json", "dev", "--dir", "cluster"]
    with subprocess.Popen(start, cwd=work, env=environment, stdout=subprocess.PIPE) as dev:
        try:
            assert dev.stdout and json.loads(dev.stdout.readline())["event"] == "ready"
            expected = write_values()
        finally:
            dev.terminate()
    folder.mkdir(exist_ok=True)
    (folder / "expected.json").write_text(json.dumps(expected, indent=1) + "\n")
    archive = ["tar", "--exclude=*.log", "-cJf", str(folder / "cluster.tar.xz"), "cluster"]
    subprocess.run(archive, cwd=work, check=True)


with tempfile.TemporaryDirectory() as temporary:
    main(Path(sys.argv[1]).resolve(), Path(sys.argv[2]).resolve(), Path(temporary))
