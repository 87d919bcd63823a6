"""Changes the members of four replicas, under verified writes and without load.

A pause is the longest time that a connection waits between two responses. No write is retried,
and any error fails the run. QUORATE names the binary; otherwise the profile `release` is built.
"""

import argparse
import contextlib
import json
import os
import shutil
import signal
import subprocess
import sys
import tempfile
import threading
import time
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

VIEW_TIMEOUT_MS = 800
WAIT_SECONDS_MAX = 180
# No change touches this replica. It takes the load, and its resources are measured.
STAYING = 3
PARTS = ["kv", "program", "resources"]
PROGRAM = ["--files", "app", "--run", "python3 counter.py"]
POLICY = "--policy cluster/policy.txt"


class Cluster:
    """Replicas in the folders `cluster/rN`. `members` has the folder's number for each id."""

    def __init__(self, options, work, program):
        self.binary, self.port = options.binary, options.port
        self.work, self.program = work, program
        self.members, self.processes, self.epoch = [0, 1, 2, 3], [], 0

    def url(self, folder):
        return f"http://127.0.0.1:{self.port + folder}"

    def run(self, line, more=(), check=True):
        command = [self.binary, "--output", "json", *line.split(), *more]
        done = subprocess.run(command, cwd=self.work, capture_output=True, text=True, check=False)
        if check and done.returncode:
            raise RuntimeError(f"{line}: {done.stdout}{done.stderr}")
        return json.loads(done.stdout.partition("\n")[0] or "{}")

    def bench(self, load):
        line = f"bench --target {self.url(STAYING)} {POLICY} --warm-up 0s {load}"
        report = self.run(line, check=False)
        if "requests" not in report:
            raise RuntimeError(f"{line}: no report: {report}")
        return report

    def start(self, folder):
        command = [self.binary, "start", "--config", f"cluster/r{folder}/quorate.toml"]
        with open(self.work / f"r{folder}.log", "w") as log:
            self.processes.append(subprocess.Popen(command, cwd=self.work, stdout=log, stderr=log))

    def stop(self):
        for process in self.processes:
            process.terminate()
        for process in self.processes:
            with contextlib.suppress(subprocess.TimeoutExpired):
                process.wait(10)
            process.kill()
            process.wait()

    def wait_until_ready(self):
        deadline = time.monotonic() + WAIT_SECONDS_MAX
        for folder in self.members:
            while True:
                if self.processes[folder].poll() is not None or time.monotonic() > deadline:
                    raise RuntimeError(f"cluster/r{folder} is not ready in epoch {self.epoch}")
                status = self.run(f"status {self.url(folder)}", check=False)
                if status.get("ready") and status.get("epoch") == self.epoch:
                    break
                time.sleep(0.25)

    def fill(self, keys):
        while keys > 0:
            report = self.bench(f"-c 200 -d 1s --rate {min(keys, 20_000)} --payload 64")
            if not report["requests"] or set(report["statuses"]) - {"200", "201", "204"}:
                raise RuntimeError(f"cannot store keys: {report}")
            keys -= report["requests"]

    def agree(self, change, proposer=STAYING):
        proposed = self.run(f"propose {change} --config cluster/r{proposer}/quorate.toml")
        for folder in [it for it in self.members if it != proposer]:
            self.run(f"accept {proposed['proposal']} --config cluster/r{folder}/quorate.toml")

    def admit(self, change):
        folder = len(self.processes)
        path, address = f"cluster/r{folder}", f"--host 127.0.0.1 --port {self.port + folder}"
        self.run(f"member new --name org-{folder}.example/r0 {address} --dir {path}")
        self.agree(f"{change} --member {path}/member.toml")
        self.run(f"join {self.url(STAYING)} {POLICY} --dir {path}", self.program)
        self.start(folder)
        return folder

    def change(self, change):
        """Returns once the next members are ready, and a removed one has exited."""
        kind, _, replica = change.partition(" r")
        before = set(self.members)
        if kind == "rotate":
            self.agree(kind, self.members[int(replica)])
        elif kind == "replace":
            self.members[int(replica)] = self.admit(change)
        elif kind == "add":
            self.members.append(self.admit(change))
        else:
            self.agree(change)
        if kind == "remove":
            self.members[int(replica)] = self.members[-1]
            self.members.pop()
        self.epoch += 1
        self.wait_until_ready()
        for folder in before - set(self.members):
            if self.processes[folder].wait(WAIT_SECONDS_MAX):
                raise RuntimeError(f"cluster/r{folder} failed while it retired")


@contextlib.contextmanager
def running(options, program=(), files=("bench/programs/counter.py",)):
    with tempfile.TemporaryDirectory(prefix="quorate-members-") as folder:
        work = Path(folder)
        (work / "app").mkdir()
        for file in files:
            shutil.copy(file, work / "app")
        cluster = Cluster(options, work, program)
        try:
            cluster.run(f"init --dir cluster --port {options.port}", program)
            for member in cluster.members:
                cluster.start(member)
            cluster.wait_until_ready()
            yield cluster
        except (RuntimeError, subprocess.TimeoutExpired) as error:
            for log in sorted(work.glob("*.log")):
                print(log.name, *log.read_text().splitlines()[-8:], sep="\n  ", file=sys.stderr)
            sys.exit(f"{sys.argv[0]}: {error}")
        finally:
            cluster.stop()


def under_load(cluster, load, action, argument):
    """Returns the reports of short runs of `quorate bench`, which overlap to miss no pause."""
    done, runs = threading.Event(), []
    with ThreadPoolExecutor(16) as pool:
        def write():
            while not done.is_set():
                runs.append(pool.submit(cluster.bench, f"--verify -c 2 -d 2s {load}"))
                done.wait(1)

        writer = pool.submit(write)
        try:
            time.sleep(1)
            action(argument)
        finally:
            done.set()
            writer.result()
    return [it.result() for it in runs]


def print_row(*cells):
    print("|", " | ".join(map(str, cells)), "|", flush=True)


def print_header(title, *cells):
    print(f"\n{title}\n")
    print_row(*cells)
    print("|---|" + "---:|" * (len(cells) - 1))


def measure_pauses(cluster, title, load, seconds):
    """Prints one table, and returns the number of errors."""
    print_header(
        f"{title}; r0 is each epoch's first primary",
        "change", "writes", "errors", "longest pause", "/ view timeout", "/ no change",
    )
    changes = ["renew", "rotate r1", "rotate r0", "replace r2", "replace r0", "add", "remove r1"]
    steps = [("none", time.sleep, seconds)] + [(it, cluster.change, it) for it in changes]
    # A program may still be starting, which would count as a pause without a change.
    cluster.bench(f"-c 2 -d 2s {load}")
    baseline, failed = None, 0
    for name, action, argument in steps:
        reports, errors = under_load(cluster, load, action, argument), Counter()
        for report in reports:
            errors.update(report["errors"])
            errors.update({it: n for it, n in report["statuses"].items() if int(it) >= 300})
        pause = max(it["latency_ms"]["max"] for it in reports)
        baseline = baseline or max(pause, 0.001)
        failed += sum(errors.values())
        print_row(
            name, sum(it["requests"] for it in reports), dict(errors) or 0,
            f"{pause:.0f} ms", f"{pause / VIEW_TIMEOUT_MS:.2f}", f"{pause / baseline:.1f}",
        )
    return failed


def resources(cluster):
    # Idle threads of the runtime's blocking pool end after ten seconds.
    time.sleep(12)
    process = Path(f"/proc/{cluster.processes[STAYING].pid}")
    status = dict(it.split(":", 1) for it in (process / "status").read_text().splitlines())
    return {
        "resident memory, KiB": int(status["VmRSS"].split()[0]),
        "threads": int(status["Threads"]),
        "descriptors": len(list((process / "fd").iterdir())),
    }


def measure_resources(cluster, keys, count):
    cluster.fill(keys)
    changes = ["renew", "rotate r1", "replace r0", "add", "remove r1"] * (count // 5)
    cluster.change(changes[0])
    first = resources(cluster)
    for change in changes[1:]:
        cluster.change(change)
    title = f"a replica that stays, with {keys:,} keys and no load"
    print_header(title, "resource", "after 1 change", f"after {count}", "ratio")
    for name, last in resources(cluster).items():
        print_row(name, first[name], last, f"{last / first[name]:.2f}")


def numbers(text):
    return [int(it) for it in text.split(",")]


def parse_options():
    parser = argparse.ArgumentParser(
        "bench/members.sh", description=__doc__,
        formatter_class=argparse.ArgumentDefaultsHelpFormatter,
    )
    add = parser.add_argument
    add("--port", type=int, default=7400, help="the first of 300 ports")
    add("--only", default=",".join(PARTS), help="the parts to run")
    add("--keys", type=numbers, default="10000", help="the sizes of kv, such as 10000,1000000")
    add("--seconds", type=int, default=10, help="how long to measure without a change")
    add("--changes", type=int, default=20, help="how many changes the part `resources` makes")
    options = parser.parse_args()
    options.only = options.only.split(",")
    if set(options.only) - set(PARTS):
        parser.error(f"--only takes {', '.join(PARTS)}")
    if options.changes not in range(5, 201, 5):
        parser.error("--changes takes a multiple of 5, up to 200")
    return options


def find_binary():
    name = os.environ.get("QUORATE")
    if not name:
        build = ["cargo", "build", "--release", "--locked", "--package", "quorate-cli"]
        subprocess.run(build, check=True)
        name = os.environ.get("CARGO_TARGET_DIR", "target") + "/release/quorate"
    return os.path.abspath(shutil.which(name) or sys.exit(f"members.sh: cannot run {name}"))


def main():
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(1))
    options, failed = parse_options(), 0
    options.binary = find_binary()
    for keys in options.keys if "kv" in options.only else []:
        with running(options) as cluster:
            cluster.fill(keys)
            failed += measure_pauses(cluster, f"kv, {keys:,} keys", "--keys 100", options.seconds)
    if "program" in options.only:
        with running(options, PROGRAM) as cluster:
            # Each GET is ordered, and raises the counter.
            load = "--method GET --path / --payload 0"
            failed += measure_pauses(cluster, "a counter in Python", load, options.seconds)
    if "resources" in options.only:
        with running(options) as cluster:
            measure_resources(cluster, options.keys[0], options.changes)
    sys.exit(f"members.sh: {failed} writes failed" if failed else 0)


if __name__ == "__main__":
    main()
