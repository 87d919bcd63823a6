"""Builds the guide's images from this machine's files, as `docker save` would write them."""

from __future__ import annotations

import hashlib
import io
import json
import marshal
import os
import re
import shutil
import subprocess
import sys
import sysconfig
import tarfile
import tempfile
from importlib.util import MAGIC_NUMBER
from pathlib import Path
from typing import Iterable

IMITATIONS = Path(__file__).resolve().parent / "imitations"
PYTHON = Path(sys.executable).resolve()
PACKAGES = "/opt/packages"
DATA = "/var/lib/postgresql/data"
# Python, and the module that Quorate loads into it, import these without being asked.
LATE_IMPORTS = """import __future__, contextvars, ctypes, datetime, encodings.idna, hmac
import importlib.metadata, quopri, runpy, threading, weakref"""
LIST_MODULES = """
import sys
for name, module in list(sys.modules.items()):
    if "." not in name and getattr(module, "__file__", None):
        print(module.__path__[0] if hasattr(module, "__path__") else module.__file__)
"""
# What the entrypoint and the dump script call.
TOOLS = """sh awk cat chmod chown cp cut find fold grep head id join ln locale ls mkdir mktemp mv
    readlink rm sed setpriv sleep sort sync tail uniq"""

# A path without bytes is a folder.
Files = dict[str, "bytes | None"]


def pack(files: Files) -> bytes:
    packed = io.BytesIO()
    with tarfile.open(fileobj=packed, mode="w") as archive:
        for name, data in files.items():
            entry = tarfile.TarInfo(name.lstrip("/"))
            entry.size, entry.mode = len(data or b""), 0o755
            if data is None:
                entry.type, entry.mode = tarfile.DIRTYPE, 0o1777
            archive.addfile(entry, io.BytesIO(data or b""))
    return packed.getvalue()


def files_in(paths: Iterable[Path]) -> list[Path]:
    found = (file for path in paths for file in [path, *sorted(path.rglob("*"))])
    return [file for file in found if file.is_file() and "__pycache__" not in file.parts]


def with_libraries(paths: list[Path]) -> list[Path]:
    binaries = [path for path in paths if path.read_bytes().startswith(b"\x7fELF")]
    linked = subprocess.run(["ldd", *binaries], capture_output=True, text=True, check=False).stdout
    libraries = {os.path.normpath(path) for path in re.findall(r"(/\S+) \(", linked)}
    return paths + sorted(map(Path, libraries))


def without_symbols(library: Path) -> bytes:
    """They are three quarters of a Python that was built from source."""
    with tempfile.TemporaryDirectory() as folder:
        subprocess.run(["strip", "--strip-debug", "-o", f"{folder}/stripped", library], check=True)
        return Path(folder, "stripped").read_bytes()


def python_layer(source: str, packages: Path) -> bytes:
    """Packs only the packages that the source imports, because every member stores every image."""
    imports = re.findall(r"(?m)^(?:from|import) (?!__future__).*", source)
    listing = [str(PYTHON), "-S", "-c", "\n".join([*imports, LATE_IMPORTS, LIST_MODULES])]
    modules = subprocess.check_output(listing, env={"PYTHONPATH": str(packages)}, text=True)
    # Python finds its library by the second file, and Flask reads the versions of its packages.
    paths = [PYTHON, Path(sysconfig.get_path("stdlib")) / "os.py", *packages.glob("*/METADATA")]
    files: Files = {}
    for path in with_libraries(files_in([*paths, *map(Path, modules.splitlines())])):
        name, data = str(path).replace(str(packages), PACKAGES), path.read_bytes()
        if path.suffix == ".py":
            # Without its source, a module is not compiled again at each start.
            code = marshal.dumps(compile(data, name, "exec", dont_inherit=True))
            name, data = name + "c", MAGIC_NUMBER + bytes(12) + code
        elif path.name.startswith("libpython") or path.parent.name == "lib-dynload":
            data = without_symbols(path)
        files[name] = data
    return pack(files)


def postgres_layer(programs: Path) -> bytes:
    """Stands in for the official image, with the PostgreSQL whose programs are in this folder."""
    shared = Path("/usr/share/postgresql")
    modules = [programs.parent / f"lib/{name}.so" for name in ("plpgsql", "dict_snowball")]
    paths = [programs, *modules, shared / programs.parent.name, Path("/usr/share/zoneinfo/UTC")]
    tools = {f"/bin/{name}": Path(shutil.which(name) or name) for name in TOOLS.split()}
    paths = with_libraries([*files_in(paths), *tools.values()])
    files: Files = {str(path): path.read_bytes() for path in paths if "man" not in path.parts}
    files |= {name: files.pop(str(path)) for name, path in tools.items()}
    files["/etc/passwd"] = b"root:x:0:0::/:/bin/sh\npostgres:x:999:999::/tmp:/bin/sh\n"
    files["/etc/group"] = b"root:x:0:\npostgres:x:999:\n"
    files["/entrypoint.sh"] = (IMITATIONS / "postgres.sh").read_bytes()
    return pack({"/tmp": None, "/var/run/postgresql": None, DATA: None, **files})


class Docker:
    """The images that `imitations/docker.sh` finds, if it is in the same folder."""

    def __init__(self, folder: Path, packages: Path, postgres: Path | None) -> None:
        self.images, self.packages, self.postgres = folder / "images", packages, postgres
        self.images.mkdir()
        shutil.copy(IMITATIONS / "docker.sh", folder / "docker")
        self.add_database()

    def add_database(self) -> None:
        process: dict[str, object] = {"Volumes": {DATA: {}}, "ExposedPorts": {"5432/tcp": {}}}
        if self.postgres:
            layers, path = [postgres_layer(self.postgres)], f"{self.postgres}:/bin"
            process |= {"Entrypoint": ["/entrypoint.sh"], "Cmd": ["postgres"]}
            process |= {"StopSignal": "SIGINT"}
        else:
            source, path = IMITATIONS / "database.py", str(PYTHON.parent)
            base = python_layer(source.read_text(), self.packages)
            layers = [base, pack({DATA: None, "/database.py": source.read_bytes()})]
            process |= {"Cmd": [PYTHON.name, "/database.py"]}
        self.add(["postgres"], layers, {**process, "Env": [f"PATH={path}", f"PGDATA={DATA}"]})

    def build(self, project: Path) -> None:
        """Stands in for `docker compose build`. This machine's Python replaces FROM and RUN."""
        dockerfile = (project / "Dockerfile").read_text()
        lines = dict(line.split(" ", 1) for line in dockerfile.splitlines())
        sources = {name: project / name for name in lines["COPY"].split()[:-1]}
        text = "import waitress.runner\n" + "".join(path.read_text() for path in sources.values())
        if not self.postgres:
            sources["psycopg.py"] = IMITATIONS / "database.py"
            text = text.replace("import psycopg\n", sources["psycopg.py"].read_text())
        base = python_layer(text, self.packages)
        files: Files = {f"{lines['WORKDIR']}/{it}": sources[it].read_bytes() for it in sources}
        files[f"{PYTHON.parent}/python3"] = PYTHON.read_bytes()
        process: dict[str, object] = {
            "Env": [f"PATH={PYTHON.parent}", f"PYTHONPATH={PACKAGES}", "PYTHONDONTWRITEBYTECODE=1"],
            "WorkingDir": lines["WORKDIR"],
            "Cmd": json.loads(lines["CMD"]),
        }
        self.add([f"{project.name}-web", f"{project.name}-worker"], [base, pack(files)], process)

    def add(self, names: list[str], layers: list[bytes], process: dict[str, object]) -> None:
        digests = [hashlib.sha256(layer).hexdigest() for layer in layers]
        rootfs = {"type": "layers", "diff_ids": [f"sha256:{digest}" for digest in digests]}
        platform = {"architecture": "amd64", "os": "linux"}
        config = json.dumps({**platform, "config": process, "rootfs": rootfs}).encode()
        image_id = hashlib.sha256(config).hexdigest()
        files: Files = {f"{digest}/layer.tar": layer for digest, layer in zip(digests, layers)}
        manifest = json.dumps([{"Config": f"{image_id}.json", "Layers": list(files)}])
        files |= {f"{image_id}.json": config, "manifest.json": manifest.encode()}
        (self.images / f"{image_id}.tar").write_bytes(pack(files))
        for name in names:
            (self.images / f"{name}.id").write_text(f"sha256:{image_id}\n")
