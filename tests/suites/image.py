"""Builds the image with the test suites. They come from packages, and none is stored here."""

from __future__ import annotations

import hashlib
import json
import os
import shutil
import subprocess
from pathlib import Path

HERE = Path(__file__).resolve().parent
PACKAGES = """python3 libpython3.11-testsuite ruby php-cli nodejs openjdk-17-jre-headless tzdata
    netbase procps sudo libcap2-bin dovecot-imapd"""
# `pjdfstest` needs the first two.
ACCOUNTS = ["tests", "pjdfstest", "app"]
GO_PACKAGES = ["time", "context", "os", "os/exec", "os/signal", "net/http"]
GO_SOURCES = """src/time src/context src/os src/net/http src/net/testdata src/testdata lib/time
    VERSION"""
VARIABLES = ["PATH=/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin", "LANG=C.UTF-8"]


def run(*words: str | Path) -> None:
    subprocess.run(words, check=True, env={**os.environ, "CGO_ENABLED": "0"})


def install(tree: Path, scratch: Path) -> None:
    run("mmdebstrap", "--quiet", "--variant=essential", f"--include={PACKAGES}", "bookworm", tree)
    for account in ACCOUNTS:
        run("chroot", tree, "useradd", "--create-home", account)
    for package in GO_PACKAGES:
        program = tree / "suites/go" / f"{package.replace('/', '_')}.test"
        run("go", "test", "-vet=off", "-c", "-o", program, package)
    sources = Path(subprocess.check_output(["go", "env", "GOROOT"], text=True).strip())
    (tree / "usr/local/go").mkdir()
    copy = ["cp", "-rL", "--parents", *GO_SOURCES.split(), str(tree / "usr/local/go")]
    subprocess.run(copy, check=True, cwd=sources)
    crate = ["pjdfstest", "--version", "0.2.2", "--debug", "--quiet", "--target-dir", str(scratch)]
    run("cargo", "install", *crate, "--root", tree / "usr/local")
    shutil.rmtree(scratch)


def add_own_files(tree: Path) -> None:
    for name in ["habits", "users"]:
        shutil.copytree(HERE / name, tree / "suites" / name, dirs_exist_ok=True)
    shutil.copy(HERE / "inside.py", tree / "suites")
    habits = tree / "suites/habits"
    run("go", "build", "-o", habits / "habits", HERE / "habits/habits.go")
    run("javac", "--release", "17", "-d", habits, HERE / "habits/Habits.java")


def hash_of(paths: list[Path]) -> str:
    digest = hashlib.sha256()
    for path in paths:
        with path.open("rb") as file:
            while block := file.read(1 << 20):
                digest.update(block)
    return digest.hexdigest()


def pack(tree: Path, saved: Path) -> None:
    """Writes the folder that `docker save` would, with one layer."""
    saved.mkdir()
    options = ["--numeric-owner", "--xattrs", "--xattrs-include=security.capability"]
    run("tar", "-C", tree, *options, "--exclude=./dev/*", "-cf", saved / "layer.tar", ".")
    config = {
        "architecture": "amd64",
        "os": "linux",
        "config": {"Cmd": ["sh"], "Env": VARIABLES, "ExposedPorts": {"80/tcp": {}}},
        "rootfs": {"diff_ids": ["sha256:" + hash_of([saved / "layer.tar"])]},
    }
    (saved / "config.json").write_text(json.dumps(config))
    listing = [{"Config": "config.json", "Layers": ["layer.tar"]}]
    (saved / "manifest.json").write_text(json.dumps(listing))


def build(cache: Path) -> tuple[Path, Path]:
    """Returns the image's files, and a folder with the image in which results may be cached."""
    tree = cache / "tree"
    stamp = cache / "installed"
    recipe = hash_of([Path(__file__)])
    if not stamp.exists() or stamp.read_text() != recipe:
        shutil.rmtree(cache, ignore_errors=True)
        cache.mkdir(parents=True)
        install(tree, cache / "scratch")
        stamp.write_text(recipe)
    own = [HERE / "inside.py", *sorted(HERE.glob("habits/*")), *sorted(HERE.glob("users/*"))]
    folder = cache / f"image-{hash_of(own)[:12]}"
    if not (folder / "saved/manifest.json").exists():
        for older in cache.glob("image-*"):
            shutil.rmtree(older)
        folder.mkdir()
        add_own_files(tree)
        pack(tree, folder / "saved")
    return tree, folder
