"""python3 check.py BINARY PORT README..

Runs every `$ command` of the READMEs, in one shell per README, and compares its output with the
lines below it. If a README starts no cluster, this script starts one. A command that ends in `&`
keeps running, and its output only has to include those lines. `quorate` is BINARY.

Ports and folders are replaced. Entry numbers, slot numbers, times and random ids are ignored. PORT
must be a multiple of ten, and it and the next 400 ports must be free.
"""

import os
import pathlib
import re
import select
import shutil
import subprocess
import sys
import tempfile
import time

EXIT_CODES = {"not verified": 3, "refused": 1}  # by the start of a command's last line
DEFAULT_CLUSTER = ("quorate dev --dir cluster &", ["ready: 4 replicas of kv under pbft"])
TIMEOUT_S = 120
JOB_NOTICE = re.compile(r"\[[0-9]+\][-+ ]+(Terminated|Killed|Done|Exit)\b")  # printed by bash
# The doctor's command depends on the machine's speed and mechanisms.
DOCTORS_COMMAND = re.compile(r"\nall responses were equal with:\n\n.*\n\n")
# So does what it tries on the way.
DOCTORS_PROGRESS = re.compile(
    r"trying |with that, |added --|\[[1-4]/4\] |starting the program|the first difference is in "
    r"|a checkpoint has lost data, "
)
# A command says this after eight silent seconds.
STILL_AT_WORK = "still "


def parse_commands(readme):
    """Returns the commands of a README, each with its expected output."""
    commands, fenced = [], False
    for line in readme.read_text().splitlines():
        if line.startswith("```"):
            fenced = not fenced
        elif fenced and line.startswith("$ "):
            commands.append((line[2:], []))
        elif fenced and commands:
            commands[-1][1].append(line)
    return commands


def normalize(line):
    """Masks the parts of a line that differ between runs."""
    line = re.sub(r'"[0-9a-f]{32}"', "ID", re.sub(r'"[-0-9]{10}T[0-9:.]+Z"', "TIME", line))
    return re.sub(r"[0-9.]+ ms\b", "N ms", re.sub(r"(entry|slot) [0-9]+", r"\1 N", line))


class Shell:
    """A shell that runs the commands of one README and owns their background jobs."""

    def __init__(self, binary, port, folder):
        self.folder = pathlib.Path(folder)
        self.count = 0
        fault_url = f"--url http://127.0.0.1:{port + 100}"
        # In the READMEs, a port ends with a digit, `$i` or `{i}`.
        self.replacements = {
            "cluster/": f"{folder}/cluster/",
            "--dir cluster": f"--dir {folder}/cluster --port {port}",
            "quorate fault set": f"quorate fault set {fault_url}",
            "quorate fault clear": f"quorate fault clear {fault_url}",
            **{f":{740 + 10 * i}": f":{port // 10 + 10 * i}" for i in range(2)},
            ":900": f":{port // 10 + 30}",
            ":902": f":{port // 10 + 32}",
            ":8400": f":{port + 310}",
            "target/bank/": f"{folder}/bank/",
            "venv/": f"{folder}/venv/",
            "repositories/": f"{folder}/repositories/",
        }
        # A rehearsal searches each folder in PATH, and a build's folder can be too large for that.
        commands = pathlib.Path(folder, "commands")
        commands.mkdir()
        shutil.copy(binary, commands / "quorate")
        search_path = f"{commands}:{os.environ['PATH']}"
        self.bash = subprocess.Popen(
            ["bash", "--noprofile", "--norc"],
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            env={**os.environ, "XDG_CONFIG_HOME": folder, "PATH": search_path},
            text=True,
        )
        self.send("set -m")  # Each job gets a process group, so it can be killed as a whole.
        # The trap also runs if a signal ends the check.
        self.send("trap 'for job in $(jobs -p); do kill -- -$job; done 2> /dev/null; wait' EXIT")


    def send(self, command):
        print(command, file=self.bash.stdin, flush=True)

    def substitute(self, text):
        pattern = "|".join(map(re.escape, self.replacements))
        return re.sub(pattern, lambda match: self.replacements[match[0]], text)

    def run(self, command, expected):
        """Runs a command, and returns its output lines and its exit code."""
        self.count += 1
        out, err = (self.folder / f"{self.count}.{name}" for name in ("out", "err"))
        self.send(f"{{ {self.substitute(command)}\n}} < /dev/null > {out} 2> {err}; echo $?")
        deadline = time.monotonic() + TIMEOUT_S
        readable, _, _ = select.select([self.bash.stdout], [], [], TIMEOUT_S)
        if not readable:
            sys.exit(f"did not finish within {TIMEOUT_S} s: {command}")
        code = int(self.bash.stdout.readline())
        while True:
            results = DOCTORS_COMMAND.sub("", out.read_text())
            output = [*results.splitlines(), *err.read_text().splitlines()]
            output = [line for line in output if not JOB_NOTICE.match(line)]
            output = [line for line in output if not DOCTORS_PROGRESS.match(line)]
            output = [line for line in output if not line.startswith(STILL_AT_WORK)]
            is_waiting = is_background(command) and missing_lines(output, expected)
            if not is_waiting or time.monotonic() > deadline:
                return output, code
            time.sleep(0.05)

    def close(self):
        self.send("exit")
        try:
            self.bash.wait(timeout=30)
        finally:
            self.bash.kill()


def is_background(command):
    return re.search(r"&($| done$)", command) is not None


def missing_lines(output, expected):
    return {normalize(line) for line in expected} - {normalize(line) for line in output}


def check(readme, shell):
    commands = parse_commands(readme)
    if not commands:
        sys.exit(f"{readme} has no command")
    if not any(command.startswith("quorate dev ") for command, _ in commands):
        commands.insert(0, DEFAULT_CLUSTER)
    for command, expected in commands:
        print(f"$ {command}", flush=True)
        expected = [shell.substitute(line) for line in expected]
        output, code = shell.run(command, expected)
        print("\n".join(output), flush=True)
        if is_background(command):
            matches = not missing_lines(output, expected)
        else:
            matches = list(map(normalize, output)) == list(map(normalize, expected))
        if not matches:
            sys.exit(f"{readme}: expected {expected}")
        last = expected[-1] if expected else ""
        wanted = next((code for prefix, code in EXIT_CODES.items() if last.startswith(prefix)), 0)
        if code != wanted:
            sys.exit(f"{readme}: the command exited with {code} instead of {wanted}")
    return len(parse_commands(readme))


def check_in_shell(readme, binary, port):
    with tempfile.TemporaryDirectory() as folder:
        shell = Shell(binary, port, folder)
        try:
            return check(readme, shell)
        finally:
            shell.close()


def main():
    binary, port, *readmes = sys.argv[1:]
    binary = os.path.abspath(binary)
    os.chdir(pathlib.Path(__file__).resolve().parents[1])
    count = sum(check_in_shell(pathlib.Path(readme), binary, int(port)) for readme in readmes)
    print(f"commands: {count}")


if __name__ == "__main__":
    main()
