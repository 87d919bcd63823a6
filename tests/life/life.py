#!/usr/bin/env python3
"""Tests a cluster's whole life: operators follow the manual, while clients write with keys.

    tests/life/life.py --binary quorate --port 20000 --with checkpoints,reads
    tests/life/life.py --binary quorate --port 20000 --with checkpoints --steps prune,disaster
    tests/life/life.py --binary quorate --port 20000 --with files,checkpoints

After each step, all members must be ready and in step. A verified read must show each answered
write once and in order, and a repeat of an old key must execute nothing. At the end, the audits
must pass. The seed fixes the steps and their members, but not the timing. To reduce a failure, pass
fewer of the printed steps to --steps. KEEP=1 keeps the folder of a failure.

With `files`, the program changes its folder in every way, and the members' machines fail. Every
answered write must be there, or the service must refuse to answer while its status names the cause.
Each member then gets a small file system, which needs root.

The last line begins with `right:` (exit code 0), `wrong:` (1), `not tried:` (2) if the cluster
failed before it answered a write, or `skipped:` (3) if nothing can be mounted, or if the step
`erase` may come and libfaketime is missing.
"""

from __future__ import annotations

import argparse
import json
import os
import random
import secrets
import shlex
import shutil
import signal
import sys
import tempfile
import time
from pathlib import Path
from typing import Callable

from checks import audit
from clock import LIBRARY
from cluster import FEATURES, SHOP_FEATURES, Cluster
from commands import Quorate, Wrong
from disks import enter_private_mounts
from operations import EDITIONS
from steps import FAULTS, SHOP_STEPS, STEPS, Steps

EXIT_CODES = {"right": 0, "wrong": 1, "not tried": 2, "skipped": 3}
RANDOM_STEP = "?"


def executable(text: str) -> str:
    path = shutil.which(text)
    if path is None:
        raise argparse.ArgumentTypeError(f"{text} is not an executable")
    return os.path.abspath(path)


def list_of(known: list[str]) -> Callable[[str], list[str]]:
    def parse(text: str) -> list[str]:
        names = text.split(",")
        for name in names:
            if name not in known:
                raise argparse.ArgumentTypeError(f"{name!r} is not one of {', '.join(known)}")
        return names

    return parse


def parse_options() -> argparse.Namespace:
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    add = parser.add_argument
    add("--binary", type=executable, required=True, help="the quorate binary to test")
    add("--port", type=int, required=True, help="the first of 1000 free loopback ports")
    add("--seed", type=int, help="default: a fresh one")
    add("--count", type=int, default=10, help="the number of random steps, without --steps")
    add("--engine", default="pbft")
    add("--with", dest="features", type=list_of(FEATURES), default=[], help=", ".join(FEATURES))
    add("--steps", type=list_of([*STEPS, RANDOM_STEP]), help=", ".join(STEPS) + "; ? draws one")
    add("--operations", type=list_of([*EDITIONS]), default=[*EDITIONS], help=", ".join(EDITIONS))
    add("--never", type=list_of([*STEPS, *EDITIONS]), default=[], help="steps and operations")
    add("--worst", action="store_true", help="let each fault hit all members, in its worst form")
    add("--edition", type=int, help="the chain's edition; default: the binary's newest")
    add("--draw-edition", type=int, help="draw what this edition keeps; default: the chain's")
    add("--timeout", type=int, default=90, help="the seconds until a wait fails")
    options = parser.parse_args()
    needs_shop = options.engine == "ring" or set(options.features) & set(SHOP_FEATURES)
    if "wrapper" in options.features and "files" not in options.features:
        parser.error("wrapper needs the feature files")
    if "files" in options.features and needs_shop:
        parser.error(f"files excludes the engine ring, and {', '.join(SHOP_FEATURES)}")
    return options


def may_erase(options: argparse.Namespace) -> bool:
    names = options.steps or [RANDOM_STEP]
    if "files" in options.features or "layer2" in options.features:
        return False
    return "erase" in names or (RANDOM_STEP in names and "erase" not in options.never)


def draw_step(steps: Steps, generator: random.Random, never: list[str]) -> str:
    allowed = [step for step in STEPS if step not in never and steps.allows(step)]
    faults = [step for step in allowed if step in FAULTS]
    # The faults are few, and would be rare among all steps.
    if faults and generator.random() < 0.5:
        return generator.choice(faults)
    return generator.choice(allowed)


def live(cluster: Cluster, options: argparse.Namespace) -> str:
    """Takes all steps, audits each group, and returns a summary."""
    steps = Steps(cluster, options.seed, options.worst)
    operations = [name for name in options.operations if name not in options.never]
    steps.begin(options.edition, options.draw_edition, operations)
    # The names have their own generator, so a seed picks the same members under --steps.
    generator = random.Random(options.seed)
    names = options.steps or [RANDOM_STEP] * options.count
    can_recover = steps.allows("disaster") and "disaster" not in options.never
    if not options.steps and cluster.has("files") and can_recover:
        # Only a recovery shows what a backup lacks.
        names.append("disaster")
    for name in names:
        if name == RANDOM_STEP:
            name = draw_step(steps, generator, options.never)
        if name in ["disaster", *SHOP_STEPS] and cluster.absent:
            # The absent member returns after one step, which cannot be one of these.
            steps.take("backup")
        print(name, end=" ", flush=True)
        began = time.monotonic()
        steps.take(name)
        print(f"({time.monotonic() - began:.0f} s, {cluster.answered_count()} writes)", flush=True)
    if cluster.files_writer and cluster.files_writer.refused_operations:
        print("the sandbox refuses:", ", ".join(sorted(cluster.files_writer.refused_operations)))
    for group in cluster.groups():
        audit(cluster, group[0])
    refused_count = sum(writer.refused_count for writer in cluster.writers)
    return (
        f"{len(names)} steps; {cluster.answered_count()} answered writes, none lost or doubled; "
        f"{refused_count} refused with a proof"
    )


def judge(cluster: Cluster, options: argparse.Namespace) -> tuple[str, str]:
    """Runs the test in a temporary folder, and returns the verdict with its reason."""
    folder = tempfile.mkdtemp(prefix="life-")
    os.chdir(folder)
    os.mkdir("home")
    os.environ["HOME"] = os.path.abspath("home")
    verdict = "not tried"
    try:
        reason = live(cluster, options)
        verdict = "right"
    except Wrong as fault:
        reason = " ".join(str(fault).split())
        if cluster.writers[0].answered:
            verdict = "wrong"
        statuses = {member.name: member.status() for member in cluster.created if member.process}
        Path("statuses.json").write_text(json.dumps(statuses, indent=1))
    finally:
        cluster.quorate.end_commands()
        for member in cluster.created:
            member.stop()
        keeps_files = bool(os.environ.get("KEEP")) and verdict != "right"
        for disk in cluster.disks:
            disk.unmount(keeps_files)
        if keeps_files:
            print("\nkept", folder)
        else:
            # The instances end shortly after their replicas.
            time.sleep(1)
            shutil.rmtree(folder, ignore_errors=True)
    return verdict, reason


def main() -> int:
    options = parse_options()
    if "files" in options.features:
        obstacle = enter_private_mounts()
        if obstacle:
            print(f"skipped: the feature `files` must mount file systems: {obstacle}")
            return EXIT_CODES["skipped"]
    if LIBRARY is None and may_erase(options):
        print("skipped: the step `erase` needs libfaketime; install it, or pass `--never erase`")
        return EXIT_CODES["skipped"]
    command = shlex.join(sys.argv)
    if options.seed is None:
        options.seed = secrets.randbits(32)
        command += f" --seed {options.seed}"
    print("repeat with:", command, flush=True)
    # The exception of `sys.exit` lets `judge` stop the members.
    signal.signal(signal.SIGTERM, lambda _signal, _frame: sys.exit(EXIT_CODES["not tried"]))
    quorate = Quorate(options.binary)
    cluster = Cluster(quorate, options.port, options.engine, options.features, options.timeout)
    verdict, reason = judge(cluster, options)
    print(f"\n{verdict}: {reason}")
    return EXIT_CODES[verdict]


if __name__ == "__main__":
    sys.exit(main())
