#!/usr/bin/env python3
"""Compares `quorate pack` with Docker Compose: `compare.py QUORATE DOCKER_COMPOSE`.

Both read each sample. Its variables, commands, users and mounts must be equal, except for the
differences that it lists, each of which `pack` must mention.
"""

from __future__ import annotations

import base64
import hashlib
import json
import platform
import subprocess
import sys
import tarfile
import tempfile
from pathlib import Path
from typing import Any

from samples import SAMPLES, SHELL, Sample

# The keys of a service at Docker, and in a bundle.
KEYS = {
    "command": "command",
    "entrypoint": "entrypoint",
    "user": "user",
    "working_dir": "working_folder",
}

Values = dict[str, Any]


def write_image(folder: Path) -> None:
    layer = bytes(1024)
    config = {
        "os": "linux",
        "architecture": {"x86_64": "amd64", "aarch64": "arm64"}[platform.machine()],
        "rootfs": {"diff_ids": [f"sha256:{hashlib.sha256(layer).hexdigest()}"]},
        "config": {"Cmd": ["serve"]},
    }
    folder.mkdir()
    (folder / "layer.tar").write_bytes(layer)
    (folder / "config.json").write_text(json.dumps(config))
    (folder / "manifest.json").write_text('[{"Config": "config.json", "Layers": ["layer.tar"]}]')


def content_at(path: Path) -> Any:
    if path.is_dir():
        return {child.name: content_at(child) for child in path.iterdir()}
    return path.read_text() if path.exists() else None


def content_in(tree: Any) -> Any:
    if "folder" in tree:
        return {name: content_in(child) for name, child in tree["folder"].items()}
    return base64.b64decode(tree["file"]).decode()


def mounts_at_docker(project: Any, service: Any) -> Values:
    mounts: Values = dict.fromkeys(service.get("tmpfs", []), "temporary")
    for mount in service.get("volumes", []):
        source, is_writable = mount.get("source"), not mount.get("read_only")
        mounts[mount["target"]] = {
            "tmpfs": "temporary",
            "volume": ["volume", source, is_writable],
            "bind": ["files", mount["type"] == "bind" and content_at(Path(source)), is_writable],
        }[mount["type"]]
    for kind, folder in (("configs", "/"), ("secrets", "/run/secrets")):
        for mount in service.get(kind, []):
            declared = project[kind][mount["source"]]
            text = declared.get("content") or SHELL.get(declared.get("environment", ""))
            target = Path(folder, mount.get("target") or mount["source"])
            mounts[str(target)] = ["files", text or content_at(Path(declared["file"])), False]
    return mounts


def values_at_docker(project: Any) -> Values:
    values: Values = {}
    for name, service in project["services"].items():
        values |= {f"{name}.{own}": service.get(key) for key, own in KEYS.items()}
        for variable, value in service.get("environment", {}).items():
            values[f"{name}.variables.{variable}"] = value
        for target, mount in mounts_at_docker(project, service).items():
            values[f"{name}.mounts.{target}"] = mount
    return values


def values_in(bundle: Any) -> Values:
    values: Values = {}
    for service in bundle["services"]:
        name = service["name"]
        values |= {f"{name}.{key}": service.get(key) for key in KEYS.values()}
        for variable, value in service.get("variables", {}).items():
            values[f"{name}.variables.{variable}"] = value
        for target, mount in service.get("mounts", {}).items():
            if "volume" in mount:
                source = mount["volume"]["name"]
                mount = ["volume", None if "@" in source else source, mount["volume"]["writable"]]
            elif "files" in mount:
                mount = ["files", content_in(bundle["files"][mount["files"]]), False]
            values[f"{name}.mounts.{target}"] = mount
    return values


def compare(sample: Sample, quorate: str, docker: str, home: Path) -> list[str]:
    """Returns what is wrong."""
    folder = home / "project"

    def run(*words: str) -> subprocess.CompletedProcess[str]:
        variables = {**SHELL, "HOME": str(home)}
        return subprocess.run(
            words, cwd=folder, env=variables, capture_output=True, text=True, check=False
        )

    for name, text in sample.files.items():
        (folder / name).resolve().parent.mkdir(parents=True, exist_ok=True)
        (folder / name).resolve().write_bytes(text if isinstance(text, bytes) else text.encode())
    named = [name for name in sample.files if name.startswith("compose")]
    printed = run(docker, *(f"--file={name}" for name in named), "config", "--format=json")
    if printed.returncode:
        return [f"Docker refuses it: {printed.stderr}"]
    # Docker prints a file that it could read again.
    project = json.loads(printed.stdout.replace("$$", "$"))
    write_image(home / "image")
    own = {"x-quorate": {"file": str(home / "image"), "service-port": "80", "volume": "none"}}
    images = {"x-quorate": {"serve": "web"}, "services": dict.fromkeys(project["services"], own)}
    (folder / "images.yaml").write_text(json.dumps(images))
    packing = run(quorate, "pack", *named, "images.yaml", "packed")
    found = {"refused": packing.stderr}
    if not packing.returncode:
        with tarfile.open(folder / "packed") as archive:
            bundle = archive.extractfile("bundle.json")
            ours, theirs = values_in(bundle and json.load(bundle)), values_at_docker(project)
        differing = (key for key in {*ours, *theirs} if ours.get(key) != theirs.get(key))
        found = {key: f"{ours.get(key)!r} instead of {theirs.get(key)!r}" for key in differing}
    faults = [f"{key}: {text}" for key, text in found.items() if key not in sample.differences]
    for key, note in sample.differences.items():
        if key not in found or note not in packing.stderr:
            faults.append(f"{key} does not differ, or nothing says {note!r}: {packing.stderr}")
    return faults


def main() -> int:
    quorate, docker = (str(Path(word).resolve()) for word in sys.argv[1:])
    faults = []
    for sample in SAMPLES:
        with tempfile.TemporaryDirectory() as home:
            found = compare(sample, quorate, docker, Path(home))
        faults += [f"wrong: {sample.name}: {fault}" for fault in found]
    print(*faults, f"executed: {len(SAMPLES)} projects read as Docker reads them", sep="\n")
    return 1 if faults else 0


if __name__ == "__main__":
    sys.exit(main())
