"""Builds the shop's image as `docker save` would write it, with this machine's Python."""

from __future__ import annotations

import hashlib
import io
import json
import os
import re
import subprocess
import tarfile
from functools import lru_cache
from pathlib import Path

VOLUME = "data"
PORT = 8000
# Python imports these only when it needs them.
LATE_IMPORTS = "import encodings.ascii, encodings.idna, encodings.latin_1"
LIST_MODULES = """
import sys
for module in list(sys.modules.values()):
    if getattr(module, "__file__", None):
        print(module.__file__, getattr(module, "__cached__", None) or "", sep="\\t")
"""


def build_image(python: str, folder: Path, script: str) -> Path:
    """Writes an image that has the folder's files in /app, and runs the script in its volume."""
    interpreter = os.path.realpath(python)
    program = {f"app/{file.name}": file.read_bytes() for file in sorted(folder.iterdir())}
    layers = [base_layer(interpreter, (folder / script).read_text()), pack(program)]
    digests = [hashlib.sha256(layer).hexdigest() for layer in layers]
    config = {
        "architecture": "amd64",
        "os": "linux",
        "config": {
            "Cmd": [interpreter, "-S", f"/app/{script}"],
            "Env": [f"PORT={PORT}"],
            "ExposedPorts": {f"{PORT}/tcp": {}},
            "Volumes": {f"/{VOLUME}": {}},
            "WorkingDir": f"/{VOLUME}",
        },
        "rootfs": {"type": "layers", "diff_ids": [f"sha256:{digest}" for digest in digests]},
    }
    config_bytes = json.dumps(config).encode()
    config_name = hashlib.sha256(config_bytes).hexdigest() + ".json"
    files = {f"{digest}/layer.tar": layer for digest, layer in zip(digests, layers)}
    manifest = json.dumps([{"Config": config_name, "Layers": list(files)}])
    files[config_name] = config_bytes
    files["manifest.json"] = manifest.encode()
    image = folder.with_suffix(".tar")
    image.write_bytes(pack(files))
    return image


@lru_cache(maxsize=None)
def base_layer(interpreter: str, source: str) -> bytes:
    """Packs only what the source imports, because every member stores every image."""
    imports = re.findall(r"(?m)^(?:from|import) .*", source)
    listing = "\n".join([*imports, LATE_IMPORTS, LIST_MODULES])
    files = {interpreter: Path(interpreter).read_bytes()}
    for line in output_of(interpreter, "-S", "-c", listing).splitlines():
        module, compiled = line.split("\t")
        if os.path.isfile(compiled):
            # Without its source, a module is not compiled again at each start.
            files[module + "c"] = Path(compiled).read_bytes()
        else:
            files[module] = Path(module).read_bytes()
    extensions = [name for name in files if name.endswith(".so")]
    for library in re.findall(r"(/\S+) \(", output_of("ldd", interpreter, *extensions)):
        files[library] = Path(library).read_bytes()
    # The server looks up its own name, which must not wait for a name server.
    files["/etc/nsswitch.conf"] = b"hosts: files\n"
    return pack(files)


def output_of(*command: str) -> str:
    # The run's own environment may preload a library, which the image does not need.
    return subprocess.check_output(command, env={"PATH": os.defpath}, text=True)


def pack(files: dict[str, bytes]) -> bytes:
    packed = io.BytesIO()
    with tarfile.open(fileobj=packed, mode="w") as archive:
        for name, data in files.items():
            entry = tarfile.TarInfo(os.path.normpath(name).lstrip("/"))
            entry.size = len(data)
            entry.mode = 0o755
            archive.addfile(entry, io.BytesIO(data))
    return packed.getvalue()
