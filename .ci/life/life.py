#!/usr/bin/env python3
"""Tests a cluster's whole life: operators follow the manual, while clients write with keys.

    .ci/life/life.py --binary quorate --port 20000 --with checkpoints,reads
    .ci/life/life.py --binary quorate --port 20000 --with checkpoints --steps prune,disaster

After each step, all members must be ready and in step. A verified read must show each answered
write once and in order, and a repeat of an old key must execute nothing. At the end, the audits
must pass. The seed fixes the steps and their members, but not the timing. To reduce a failure, pass
fewer of the printed steps to --steps. KEEP=1 keeps the folder of a failure.

The last line begins with `right:` (exit code 0), `wrong:` (1), or `not tried:` (2) if the cluster
failed before it answered a write.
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
from cluster import FEATURES, Cluster
from commands import Quorate, Wrong
from steps import STEPS, Steps

EXIT_CODES = {"right": 0, "wrong": 1, "not tried": 2}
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
    add("--never", type=list_of(STEPS), default=[], help="steps that are not drawn")
    add("--timeout", type=int, default=90, help="the seconds until a wait fails")
    return parser.parse_args()


def live(cluster: Cluster, options: argparse.Namespace) -> str:
    """Takes all steps, audits each group, and returns a summary."""
    steps = Steps(cluster, options.seed)
    steps.begin()
    # The names have their own generator, so a seed picks the same members under --steps.
    generator = random.Random(options.seed)
    names = options.steps or [RANDOM_STEP] * options.count
    for name in names:
        if name == RANDOM_STEP:
            allowed = [step for step in STEPS if step not in options.never and steps.allows(step)]
            name = generator.choice(allowed)
        print(name, end=" ", flush=True)
        began = time.monotonic()
        steps.take(name)
        print(f"({time.monotonic() - began:.0f} s, {cluster.answered_count()} writes)", flush=True)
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
        for member in cluster.created:
            member.stop()
        if os.environ.get("KEEP") and verdict != "right":
            print("\nkept", folder)
        else:
            # The instances end shortly after their replicas.
            time.sleep(1)
            shutil.rmtree(folder, ignore_errors=True)
    return verdict, reason


def main() -> int:
    options = parse_options()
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
