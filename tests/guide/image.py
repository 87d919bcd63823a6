"""Builds the guide's image as `docker save` would write it, with this machine's Python."""

from __future__ import annotations

import hashlib
import io
import json
import re
import subprocess
import sys
import sysconfig
import tarfile
from pathlib import Path

UNUSED = re.compile(r"/(site-packages|dist-packages|test|idlelib|config-[^/]*|__pycache__)(/|$)")


def pack(files: dict[str, bytes]) -> bytes:
    packed = io.BytesIO()
    with tarfile.open(fileobj=packed, mode="w") as archive:
        for name, data in files.items():
            entry = tarfile.TarInfo(name.lstrip("/"))
            entry.size, entry.mode = len(data), 0o755
            archive.addfile(entry, io.BytesIO(data))
    return packed.getvalue()


def base_layer(packages: Path) -> bytes:
    """Stands in for the Dockerfile's FROM and RUN: Python, its libraries, and Flask."""
    python, library = Path(sys.executable).resolve(), Path(sysconfig.get_path("stdlib"))
    paths = [path for path in library.rglob("*") if path.is_file() and not UNUSED.search(str(path))]
    binaries = [python, *(path for path in paths if path.suffix == ".so")]
    linked = subprocess.run(["ldd", *binaries], capture_output=True, text=True, check=False).stdout
    paths += [python, *map(Path, set(re.findall(r"(/\S+) \(", linked)))]
    files = {str(path): path.read_bytes() for path in paths}
    for path in filter(Path.is_file, packages.rglob("*")):
        files[f"/opt/packages/{path.relative_to(packages)}"] = path.read_bytes()
    files["/usr/local/bin/flask"] = f"#!{python}\nfrom flask.cli import main\nmain()\n".encode()
    return pack(files)


def build(dockerfile: str, base: bytes, program: str) -> bytes:
    lines = dict(line.split(" ", 1) for line in dockerfile.splitlines())
    layers = [base, pack({lines["COPY"].split()[1] + "/shop.py": program.encode()})]
    digests = [hashlib.sha256(layer).hexdigest() for layer in layers]
    process = {
        "Env": ["PATH=/usr/local/bin", "PYTHONPATH=/opt/packages"],
        "WorkingDir": lines["WORKDIR"],
        "Volumes": {lines["VOLUME"]: {}},
        "ExposedPorts": {lines["EXPOSE"] + "/tcp": {}},
        "Cmd": json.loads(lines["CMD"]),
    }
    rootfs = {"type": "layers", "diff_ids": [f"sha256:{digest}" for digest in digests]}
    platform = {"architecture": "amd64", "os": "linux"}
    config = json.dumps({**platform, "config": process, "rootfs": rootfs})
    config_name = hashlib.sha256(config.encode()).hexdigest() + ".json"
    files = {f"{digest}/layer.tar": layer for digest, layer in zip(digests, layers)}
    manifest = json.dumps([{"Config": config_name, "Layers": list(files)}])
    return pack({**files, config_name: config.encode(), "manifest.json": manifest.encode()})
