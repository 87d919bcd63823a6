#!/usr/bin/env python3
"""Measures how long a replica needs to fetch an image, to the same for a checkpoint of that size.

Three of four replicas deploy the image, or take the checkpoint. The fourth then starts without
data. Its time ends when its instance serves, so it includes unpacking. Both have files of 1 MB.
The image's program needs a C compiler.
"""

from __future__ import annotations

import argparse
import hashlib
import io
import json
import os
import shutil
import subprocess
import tarfile
import tempfile
import time
from pathlib import Path
from statistics import median
from typing import Callable, NamedTuple

from cluster import MB, Cluster
from state import (
    FILL_REQUESTS,
    executable,
    positive,
    print_ratio,
    print_row,
    program_options,
    running,
)

COUNTER = Path(__file__).resolve().parents[1] / "crates/cli/tests/it/deployments/counter.c"
FETCHING = 3
ROUNDS = 3
INTERVAL_ENTRIES = 100


class Fetch(NamedTuple):
    seconds: float
    memory_mb: float
    supplier_memory_mb: float


def pack(files: dict[str, bytes]) -> bytes:
    packed = io.BytesIO()
    with tarfile.open(fileobj=packed, mode="w") as archive:
        for name, data in files.items():
            entry = tarfile.TarInfo(name)
            entry.size = len(data)
            entry.mode = 0o755
            archive.addfile(entry, io.BytesIO(data))
    return packed.getvalue()


def write_image(work: Path, size_mb: int) -> None:
    subprocess.run(["cc", "-static", "-o", work / "counter", COUNTER], check=True)
    files = {f"ballast/{number}": os.urandom(MB) for number in range(size_mb)}
    files |= {"counter": (work / "counter").read_bytes(), "data/count": b"0", "etc/zone": b"0"}
    layer = pack(files)
    config = {
        "os": "linux",
        "architecture": "amd64",
        "rootfs": {"diff_ids": [f"sha256:{hashlib.sha256(layer).hexdigest()}"]},
        "config": {
            "Cmd": ["/counter", "80"],
            "WorkingDir": "/data",
            "Volumes": {"/data": {}},
            "ExposedPorts": {"80/tcp": {}},
        },
    }
    manifest = [{"Config": "config.json", "Layers": ["layer.tar"]}]
    texts = {"config.json": config, "manifest.json": manifest}
    members = {name: json.dumps(value).encode() for name, value in texts.items()}
    (work / "image.tar").write_bytes(pack({**members, "layer.tar": layer}))


def deploy_image(cluster: Cluster, size_mb: int) -> None:
    write_image(cluster.work, size_mb)
    for replica in cluster.replicas.values():
        discarded = "--discard / --discard orders.db --unchecked"
        cluster.run(f"deploy --config {replica.config} --image image.tar {discarded}")


def take_checkpoint(cluster: Cluster, size_mb: int) -> None:
    for _request in range(FILL_REQUESTS):
        cluster.write("POST", f"/uploads?count={size_mb // FILL_REQUESTS}&kb={MB // 1000}")
    # A replica replays up to one interval of entries, instead of fetching a state.
    while cluster.replicas[0].metric("entries_total") <= INTERVAL_ENTRIES + 1:
        cluster.write("POST", "/orders")
    ticket = ""
    for replica in cluster.replicas.values():
        line = f"deploy --config {replica.config} --discard / --again {ticket}"
        ticket = cluster.run(line)["version"]


def measure(
    options: argparse.Namespace, prepare: Callable[[Cluster, int], None], size_mb: int
) -> Fetch:
    with running(options, options.binary, program_options()) as cluster:
        prepare(cluster, size_mb)
        cluster.wait("a checkpoint", lambda replica: replica.newest_state() > 0)
        cluster.wait_until_serving()
        shutil.rmtree(cluster.work / f"cluster/r{FETCHING}/data")
        os.sync()
        began = time.monotonic()
        cluster.start(FETCHING)
        cluster.wait("the state", lambda replica: replica.newest_state() > 0)
        cluster.wait_until_serving()
        seconds = time.monotonic() - began
        memory_mb = [replica.memory_mb("VmHWM") for replica in cluster.replicas.values()]
        return Fetch(seconds, memory_mb[FETCHING], max(memory_mb[:FETCHING]))


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    binary = os.environ.get("QUORATE", "target/release/quorate")
    parser.add_argument("--binary", type=executable, default=binary)
    parser.add_argument("--size", type=positive, default=200, help="in MB")
    parser.add_argument("--work", type=Path, default=tempfile.gettempdir())
    parser.add_argument("--port", type=positive, default=7400)
    parser.set_defaults(interval=INTERVAL_ENTRIES, edition=4)
    options = parser.parse_args()
    images = []
    checkpoints = []
    for _round in range(ROUNDS):
        images.append(measure(options, deploy_image, options.size))
        checkpoints.append(measure(options, take_checkpoint, options.size))
    small = measure(options, deploy_image, max(1, options.size // 10))
    image = Fetch(*map(median, zip(*images)))
    checkpoint = Fetch(*map(median, zip(*checkpoints)))
    print_row("ratio", "measured", "goal", "from")
    print("|---|---:|---:|---|")
    print_ratio("an image's fetch / a checkpoint's", image.seconds, checkpoint.seconds, "s", "1.5")
    tenth = "peak memory / that with a tenth of the image"
    print_ratio(f"the fetcher's {tenth}", image.memory_mb, small.memory_mb, "MB", "1")
    suppliers = image.supplier_memory_mb, small.supplier_memory_mb
    print_ratio(f"a supplier's {tenth}", *suppliers, "MB", "1")


if __name__ == "__main__":
    main()
