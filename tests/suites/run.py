"""Runs other people's test suites natively and in an image's sandbox, and lists what differs.

It fails on a difference that known.txt lacks, and on a line of known.txt that matches none. The
first run builds the image, and keeps the native results beside it. It needs the superuser,
mmdebstrap, go, javac and libacl1-dev.
"""

from __future__ import annotations

import argparse
import json
import os
import pwd
import re
import shutil
import subprocess
import sys
import tempfile
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any, Dict

import image

HERE = Path(__file__).resolve().parent
# Two instances run at once, and have about the same work. Both test owners and modes.
OF_BOTH = "pjdfstest/data pjdfstest/tmp users"
SUITES = {
    "root": f"""{OF_BOTH} habits/python habits/ruby habits/node habits/php habits/go habits/java
        python/test_os python/test_posix python/test_shutil python/test_signal go/time
        go/context go/os/exec""",
    "nobody": f"""{OF_BOTH} python/test_threading python/test_subprocess go/os go/os/signal
        go/net/http""",
}
# The others test HTTP itself.
CHOSEN = {"go/net/http": "Timeout|Deadline|Issue4191"}
# A fault can stop every timer inside, so this limit is kept outside.
SECONDS_MAX = 1200
NAMESPACES = "unshare --net --mount --uts --ipc --pid --fork --kill-child --mount-proc"

Results = Dict[str, Dict[str, Any]]


def command_for(suites: list[str], tests: str) -> list[str]:
    lines = [f"python3 /suites/inside.py '{tests or CHOSEN.get(it, '')}' {it}" for it in suites]
    return ["sh", "-ec", "\n".join(lines)]


def results_of(words: list[str]) -> Results:
    ran = subprocess.run(words, capture_output=True, text=True, timeout=SECONDS_MAX, check=False)
    if ran.returncode:
        sys.exit(f"{ran.stdout[-2000:]}\n{ran.stderr}\n{words[0]} failed with {ran.returncode}")
    lines = [json.loads(line) for line in ran.stdout.splitlines() if line.startswith('{"test"')]
    return {line["test"]: line for line in lines}


def run_natively(tree: Path, folder: Path, suite: str) -> Results:
    cached = folder / f"{suite.replace('/', '-')}.json"
    if not cached.exists():
        with tempfile.TemporaryDirectory(dir=folder) as scratch:
            start = [*NAMESPACES.split(), "sh", str(HERE / "native.sh"), str(tree), scratch]
            found = results_of([*start, *image.VARIABLES, *command_for([suite], "")])
        cached.write_text(json.dumps(found))
    results: Results = json.loads(cached.read_text())
    return results


def run_in_sandbox(
    options: argparse.Namespace, saved: Path, user: str, suites: list[str]
) -> Results:
    account = pwd.getpwnam(user)
    with tempfile.TemporaryDirectory() as scratch:
        # An ordinary user may be unable to enter the folders that hold these.
        shutil.copy(options.quorate, scratch)
        subprocess.run(["cp", "-r", "--reflink=auto", saved, scratch], check=True)
        os.chown(scratch, account.pw_uid, account.pw_gid)
        become = f"setpriv --reuid {account.pw_uid} --regid {account.pw_gid} --clear-groups"
        start = f"""env -C {scratch} HOME={scratch} TMPDIR={scratch} ./{options.quorate.name}
            doctor run --image saved --volume /data --start-time {SECONDS_MAX}
            --agree {options.agree} --edition {options.edition} --"""
        return results_of([*become.split(), *start.split(), *command_for(suites, options.tests)])


def compare(native: Results, sandboxed: dict[str, Results], is_whole: bool) -> list[str]:
    """Prints a table, and returns the problems."""
    lines = (HERE / "known.txt").read_text().splitlines()
    known = [line.split(None, 1) for line in lines if line and not line.startswith("#")]
    tried: Counter[str] = Counter()
    causes: Counter[str] = Counter()
    matched = set()
    problems = []
    for user, results in sandboxed.items():
        for name, found in results.items():
            if native.get(name, {}).get("result") != "passes":
                continue
            tried[name.split()[0]] += 1
            # A test that needs most of the limit natively shows nothing.
            is_slow = found["result"] == "spins" and found["cpu"] < 2.5 * native[name]["cpu"]
            if found["result"] == "passes" or is_slow:
                continue
            listed = [(cause, text) for cause, text in known if re.fullmatch(text, name)]
            matched.update(listed)
            causes[listed[0][0] if listed else "new"] += 1
            if not listed:
                problems.append(f"{found['output']}\nnew, as {user}: {name} {found['result']}\n")
    for suite, count in sorted(tried.items()):
        print(f"{count:5} {suite}")
    print("differences:", ", ".join(f"{count} {cause}" for cause, count in causes.most_common()))
    print(f"executed: {sum(tried.values())} tests that pass natively")
    for cause, text in known:
        if is_whole and (cause, text) not in matched and not cause.endswith("?"):
            problems.append(f"gone, so remove it from known.txt: {cause} {text}")
    return problems if tried else ["no test has run"]


def main() -> None:
    parser = argparse.ArgumentParser("cargo xtask suites", description=__doc__)
    parser.add_argument("pattern", nargs="?", default="", help="run only the suites that match")
    parser.add_argument("--tests", default="", metavar="PATTERN", help="and only these tests")
    parser.add_argument("--quorate", type=Path, required=True)
    parser.add_argument("--cache", type=Path, required=True)
    parser.add_argument("--agree", default="trace,namespaces,timers")
    parser.add_argument("--edition", default="6")
    options = parser.parse_args()
    tree, folder = image.build(options.cache.resolve())
    chosen = {
        user: [suite for suite in suites.split() if re.search(options.pattern, suite)]
        for user, suites in SUITES.items()
    }
    native: Results = {}
    with ThreadPoolExecutor(len(SUITES)) as pool:
        suites = sorted({suite for suites in chosen.values() for suite in suites})
        for results in pool.map(lambda suite: run_natively(tree, folder, suite), suites):
            native.update(results)
        runs = {
            user: pool.submit(run_in_sandbox, options, folder / "saved", user, suites)
            for user, suites in chosen.items()
            if suites
        }
    sandboxed = {user: run.result() for user, run in runs.items()}
    problems = compare(native, sandboxed, not options.pattern and not options.tests)
    # One of our own scripts that fails natively would test nothing.
    own = {name: found for name, found in native.items() if name.startswith("users ")}
    problems += [
        f"{it['output']}\nfails natively: {name}" for name, it in own.items() if it["output"]
    ]
    sys.exit("\n".join(problems) or None)


if __name__ == "__main__":
    main()
