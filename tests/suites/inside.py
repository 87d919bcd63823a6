"""Runs in the image: `inside.py PATTERN SUITE..` prints one line of JSON for each test.

Each test has a process of its own. It may use CPU_SECONDS of the processor, or it `spins`, and
WAIT_SECONDS of its clock, or it `hangs`.
"""

from __future__ import annotations

import contextlib
import functools
import importlib
import json
import os
import re
import resource
import select
import signal
import subprocess
import sys
import tempfile
import unittest
from pathlib import Path
from typing import Callable, Iterator, Tuple

CPU_SECONDS = 3
WAIT_SECONDS = 20
SKIPPED = 77
# The first stops every timer, and so also the limit. The second takes minutes.
LEFT_OUT = "TestWaitid|test_many_threads"
HABITS = """sleep timed-wait wait-for-rest read-timeout write-timeout periodic retry child
    short-sleeps duration spin next-millisecond yield-until watchdog"""
RUNTIMES = {
    "python": "python3 habits.py",
    "ruby": "ruby --disable-gems habits.rb",
    "node": "node habits.js",
    "php": "php habits.php",
    "go": "./habits",
    "java": "java -Xshare:auto Habits",
}
PJDFSTEST_SETTINGS = """
[features]
posix_fallocate = {}
rename_ctime = {}
utime_now = {}
utimensat = {}
[settings]
naptime = 0.02
allow_remount = false
expected_failures = []
[dummy_auth]
entries = [["tests", "tests"], ["pjdfstest", "pjdfstest"]]
"""

Start = Callable[[], None]
Tests = Iterator[Tuple[str, Start]]


def execute(words: list[str], folder: str = ".") -> None:
    os.chdir(folder)
    for number in signal.SIGPIPE, signal.SIGXFSZ:
        signal.signal(number, signal.SIG_DFL)
    os.execvp(words[0], words)


def flatten(suite: unittest.TestSuite | unittest.TestCase) -> list[unittest.TestCase]:
    if isinstance(suite, unittest.TestCase):
        return [suite]
    return [test for inner in suite for test in flatten(inner)]


def run_python_test(test: unittest.TestCase) -> None:
    result = unittest.TextTestRunner(sys.stdout, verbosity=0).run(unittest.TestSuite([test]))
    sys.stdout.flush()
    os._exit(1 if not result.wasSuccessful() else SKIPPED if result.skipped else 0)


def of_python(name: str) -> Tests:
    vars(importlib.import_module("test.support")).update(use_resources=[], verbose=0)
    module = importlib.import_module(f"test.{name}")
    for test in flatten(unittest.defaultTestLoader.loadTestsFromModule(module)):
        yield ".".join(test.id().split(".")[-2:]), functools.partial(run_python_test, test)


def of_go(name: str) -> Tests:
    program = f"/suites/go/{name.replace('/', '_')}.test"
    folder = f"/usr/local/go/src/{name}"
    listed = subprocess.check_output([program, "-test.list=."], cwd=folder, text=True)
    for test in re.findall(r"(?m)^Test\w*", listed):
        words = [program, "-test.short", "-test.v", "-test.timeout=0", f"-test.run=^{test}$"]
        yield test, functools.partial(execute, words, folder)


def of_habits(name: str) -> Tests:
    for habit in HABITS.split():
        yield habit, functools.partial(execute, [*RUNTIMES[name].split(), habit], "/suites/habits")


def of_users(_name: str) -> Tests:
    for script in sorted(Path("/suites/users").glob("*.sh")):
        yield script.stem, functools.partial(execute, ["sh", "-ex", str(script)])


def judge(start: Start) -> dict[str, object]:
    folder = tempfile.mkdtemp()
    os.chmod(folder, 0o755)
    with tempfile.TemporaryFile() as output:
        child = os.fork()
        if not child:
            try:
                os.setpgid(0, 0)
                os.chdir(folder)
                os.dup2(output.fileno(), 1)
                os.dup2(output.fileno(), 2)
                resource.setrlimit(resource.RLIMIT_CPU, (CPU_SECONDS, CPU_SECONDS))
                start()
            finally:
                os._exit(1)
        watch = os.pidfd_open(child)
        has_ended = select.select([watch], [], [], WAIT_SECONDS)[0]
        os.close(watch)
        for kill in os.kill, os.killpg:
            with contextlib.suppress(ProcessLookupError):
                kill(child, signal.SIGKILL)
        _child, status, usage = os.wait4(child, 0)
        output.seek(0)
        text = output.read().decode(errors="replace")
    seconds = usage.ru_utime + usage.ru_stime
    if not has_ended:
        result = "hangs"
    elif status == SKIPPED << 8 or (status == 0 and re.search(r"(?m)^--- SKIP", text)):
        result = "skipped"
    elif status == 0:
        result = "passes"
    else:
        result = "spins" if seconds > 0.9 * CPU_SECONDS else "fails"
    return {"result": result, "cpu": seconds, "output": text[-1500:] if status else ""}


def run_pjdfstest(suite: str, folder: str) -> None:
    """It has no way to list its tests, so they share one process."""
    settings = Path("/tmp/pjdfstest.toml")
    settings.write_text(PJDFSTEST_SETTINGS)
    words = ["pjdfstest", "-c", str(settings), "-p", f"/{folder}"]
    ran = subprocess.run(words, capture_output=True, text=True, check=False)
    results = re.findall(r"(?m)^(\S+::\S+) +(ok|skipped|FAILED)\n((?:\s.*\n)*)", ran.stdout)
    if not results:
        sys.exit(ran.stdout + ran.stderr)
    for test, word, output in results:
        result = {"ok": "passes", "FAILED": "fails"}.get(word, word)
        print(json.dumps({"test": f"{suite} {test}", "result": result, "output": output}))


def main(pattern: str, *suites: str) -> None:
    os.chdir("/tmp")
    finders = {"python": of_python, "go": of_go, "habits": of_habits, "users": of_users}
    for suite in suites:
        kind, _slash, name = suite.partition("/")
        if kind == "pjdfstest":
            run_pjdfstest(suite, name)
            continue
        for test, start in finders[kind](name):
            if re.search(pattern, test) and not re.search(LEFT_OUT, test):
                print(json.dumps({"test": f"{suite} {test}", **judge(start)}), flush=True)


if __name__ == "__main__":
    main(*sys.argv[1:])
