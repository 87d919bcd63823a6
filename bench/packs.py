#!/usr/bin/env python3
"""Measures `quorate pack` with ten services, to copying and hashing their image.

The peer hashes the image with OpenSSL's SHA-256, copies it, and makes the copy durable, as `pack`
does. With an image of 1 MB, the time is that of the translation.
"""

from __future__ import annotations

import argparse
import hashlib
import os
import shutil
import subprocess
import tempfile
import time
from concurrent.futures import ProcessPoolExecutor
from pathlib import Path
from statistics import median

from fetches import write_image
from state import executable, positive, print_ratio, print_row

ROUNDS = 5
SERVICE = """
  service-{number}:
    x-quorate: {{file: image.tar}}
    environment: {{NUMBER: "{number}", KEY: "${{KEY:-tea}}"}}
    volumes: [media:/media, ./compose.yaml:/etc/shop.yaml:ro]"""


def pack(binary: str, work: Path) -> tuple[float, float]:
    """Returns the seconds, and the peak memory in MB."""
    (work / "shop.version").unlink(missing_ok=True)
    began = time.monotonic()
    command = [binary, "pack", "compose.yaml", "shop.version"]
    quiet = subprocess.DEVNULL
    process = subprocess.Popen(command, cwd=work, stdout=quiet, stderr=quiet)
    _pid, status, usage = os.wait4(process.pid, 0)
    if status:
        raise SystemExit("`quorate pack` has failed")
    return time.monotonic() - began, usage.ru_maxrss / 1000


def copy_and_hash(work: Path) -> float:
    (work / "copy.tar").unlink(missing_ok=True)
    began = time.monotonic()
    with (work / "image.tar").open("rb") as image:
        hashlib.file_digest(image, "sha256")
    with open(shutil.copyfile(work / "image.tar", work / "copy.tar"), "rb") as copy:
        os.fsync(copy.fileno())
    return time.monotonic() - began


def measure(binary: str, work: Path, size_mb: int) -> tuple[float, float, float]:
    """Returns the seconds and the memory of `pack`, and the peer's seconds."""
    # A child would count this process's memory as its own.
    with ProcessPoolExecutor(1) as pool:
        pool.submit(write_image, work, size_mb).result()
    rounds = [(*pack(binary, work), copy_and_hash(work)) for _round in range(ROUNDS)]
    seconds, memory_mb, peer_seconds = (median(column) for column in zip(*rounds, strict=True))
    return seconds, memory_mb, peer_seconds


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    binary = os.environ.get("QUORATE", "target/release/quorate")
    parser.add_argument("--binary", type=executable, default=binary)
    parser.add_argument("--size", type=positive, default=1000, help="the image, in MB")
    parser.add_argument("--work", type=Path, default=tempfile.gettempdir())
    options = parser.parse_args()
    services = "".join(SERVICE.format(number=number) for number in range(10))
    text = f"x-quorate: {{serve: service-0}}\nvolumes: {{media: }}\nservices:{services}\n"
    with tempfile.TemporaryDirectory(prefix="quorate-packs-", dir=options.work) as folder:
        work = Path(folder).resolve()
        (work / "compose.yaml").write_text(text)
        small_seconds, small_mb, _peer = measure(options.binary, work, 1)
        seconds, memory_mb, peer_seconds = measure(options.binary, work, options.size)
    print_row("ratio", "measured", "goal", "from")
    print("|---|---:|---:|---|")
    print_ratio("translating ten services / 0.1 s", small_seconds, 0.1, "s", "1")
    print_ratio("packing / copying and hashing", seconds, peer_seconds, "s", "1.5")
    print_ratio("peak memory / that with 1 MB", memory_mb, small_mb, "MB", "1")


if __name__ == "__main__":
    main()
