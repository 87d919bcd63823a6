"""What the tests of the built-in dump scripts share.

A test runs the scripts as a replica would, but without one, on servers in a temporary folder.
"""

from __future__ import annotations

import argparse
import hashlib
import os
import pwd
import shutil
import subprocess
import sys
import tempfile
import time
from contextlib import contextmanager
from pathlib import Path
from typing import Callable, Iterable, Iterator, Mapping, Sequence

SCRIPTS = Path(__file__).resolve().parents[2] / "crates/version/dumps"
SCRIPT_BYTES_MAX = 64 << 10
SYSTEM_PATH = "/usr/sbin:/usr/bin:/sbin:/bin"

# The programs that a script finds in an image: Debian's with mawk, or Alpine's BusyBox.
TOOLS = ("debian", "busybox")


class Wrong(Exception):
    """A script has broken its promise."""


def require(condition: object, problem: str) -> None:
    if not condition:
        raise Wrong(problem)


def parse_seeds(text: str) -> range:
    """Reads `FIRST..LAST`, which includes both, or one seed."""
    first, _dots, last = text.partition("..")
    return range(int(first), int(last or first) + 1)


def option_parser(description: str | None, seeds: str) -> argparse.ArgumentParser:
    parser = argparse.ArgumentParser(description=description)
    parser.add_argument("--seeds", type=parse_seeds, default=seeds, metavar="FIRST..LAST")
    parser.add_argument("--bin", type=Path, metavar="DIR", help="the server's programs")
    parser.add_argument("--only", default="", metavar="TEXT", help="run the checks with this name")
    return parser


class Workspace:
    """A temporary folder, and the ordinary user who runs servers and scripts in it."""

    def __init__(self, folder: Path) -> None:
        self.folder = folder
        self.user = pwd.getpwnam("nobody") if os.getuid() == 0 else None
        self.dumped = 0
        self.prefix: list[str] = []
        self.give(folder)
        self.temporary = self.new_folder("tmp")

    def give(self, path: Path) -> None:
        """Makes the user own a file, or a folder with all that is in it."""
        if self.user:
            for each in [path, *path.rglob("*")]:
                os.lchown(each, self.user.pw_uid, self.user.pw_gid)

    def new_folder(self, prefix: str) -> Path:
        folder = Path(tempfile.mkdtemp(prefix=prefix, dir=self.folder))
        self.give(folder)
        return folder

    def copy(self, source: Path, target: Path) -> None:
        shutil.copytree(source, target, symlinks=True, dirs_exist_ok=True)
        self.give(target)

    def as_user(self, words: Sequence[str | Path]) -> list[str]:
        """Returns a command that runs these words as the user."""
        command = [str(word) for word in words]
        if not self.user:
            return command
        ids = [f"--reuid={self.user.pw_uid}", f"--regid={self.user.pw_gid}", "--clear-groups"]
        return [*self.prefix, shutil.which("setpriv", path=SYSTEM_PATH) or "setpriv", *ids, *command]

    @contextmanager
    def programs_of(self, root: Path) -> Iterator[None]:
        """Gives each command the `/usr` of another system. Only the superuser can do that."""
        mount = 'mount --bind "$0/usr" /usr && exec "$@"'
        self.prefix = ["unshare", "--mount", "sh", "-c", mount, str(root.resolve())]
        try:
            yield
        finally:
            self.prefix = []

    def variables(self, further: Mapping[str, str] | None = None) -> dict[str, str]:
        usual = {"PATH": SYSTEM_PATH, "HOME": str(self.folder), "TMPDIR": str(self.temporary)}
        return {**usual, **(further or {})}

    def run(
        self,
        words: Sequence[str | Path],
        stdin: str = "",
        variables: Mapping[str, str] | None = None,
        check: bool = True,
    ) -> subprocess.CompletedProcess[str]:
        """Runs a command as the user. A server that it leaves behind does not block this."""
        with tempfile.TemporaryFile() as stdout, tempfile.TemporaryFile() as stderr:
            code = subprocess.run(
                self.as_user(words),
                input=stdin.encode(errors="surrogateescape"),
                stdout=stdout,
                stderr=stderr,
                env=self.variables(variables),
                cwd=self.folder,
                check=False,
            ).returncode
            stdout.seek(0)
            stderr.seek(0)
            output = stdout.read().decode(errors="surrogateescape")
            errors = stderr.read().decode(errors="replace")
        if check and code != 0:
            raise RuntimeError(f"{words[0]} ended with {code}: {errors[-2000:]}")
        return subprocess.CompletedProcess(list(words), code, output, errors)

    def tools_folder(self, tools: str) -> Path:
        """Returns a folder for the front of `PATH`, with `sh` and the other programs of `tools`."""
        folder = self.folder / tools
        if folder.exists():
            return folder
        if tools == "busybox":
            names = self.run(["busybox", "--list"]).stdout.split()
            programs = dict.fromkeys(names, "busybox")
        else:
            programs = {"sh": "dash", "awk": "mawk"}
        folder.mkdir(mode=0o755)
        for name, program in programs.items():
            path = shutil.which(program, path=SYSTEM_PATH)
            if path is None:
                raise RuntimeError(f"{program} is not installed")
            (folder / name).symlink_to(path)
        return folder

    def run_script(
        self,
        name: str,
        verb: str,
        volume: Path,
        server_path: str | Path = "",
        tools: str = "debian",
        command: str | None = None,
        variables: Mapping[str, str] | None = None,
    ) -> subprocess.CompletedProcess[str]:
        """Runs a verb of a script such as `postgres-2.sh`. The caller judges how it has ended."""
        # The user may be unable to read the repository.
        script = self.folder / name
        if not script.exists():
            text = (SCRIPTS / name).read_bytes()
            require(len(text) <= SCRIPT_BYTES_MAX, f"{name} has {len(text)} bytes")
            script.write_bytes(text)
            script.chmod(0o644)
        front = self.tools_folder(tools)
        path = ":".join(str(part) for part in (front, server_path, SYSTEM_PATH) if part)
        given = {"PATH": path, "QUORATE_STATE_FOLDERS": str(volume), **(variables or {})}
        if command is not None:
            given["QUORATE_COMMAND"] = command
        return self.run([front / "sh", script, verb], variables=given, check=False)


@contextmanager
def workspace() -> Iterator[Workspace]:
    # The name is short, because a socket's path has at most 107 bytes.
    with tempfile.TemporaryDirectory(prefix="dumps") as folder:
        yield Workspace(Path(folder))


def hash_files(folder: Path) -> dict[str, str]:
    """Returns the hash of each file and link below a folder, and an empty text for each folder."""
    hashes = {}
    for path in sorted(folder.rglob("*")):
        name = str(path.relative_to(folder))
        if path.is_symlink():
            hashes[name] = f"link to {os.readlink(path)}"
        elif path.is_dir():
            hashes[name] = ""
        else:
            hashes[name] = hashlib.sha256(path.read_bytes()).hexdigest()
    return hashes


def differing(first: Mapping[str, object], second: Mapping[str, object]) -> list[str]:
    """Returns the keys that only one has, or whose values differ."""
    return sorted(key for key in {*first, *second} if first.get(key) != second.get(key))


def run_checks(
    space: Workspace, checks: Iterable[tuple[str, Callable[[], object]]], only: str = ""
) -> int:
    """Runs the checks whose names contain `only`, and returns the exit code."""
    failures = 0
    executed = 0
    for name, check in checks:
        if only not in name:
            continue
        executed += 1
        began = time.monotonic()
        try:
            check()
            print(f"ok: {name} ({time.monotonic() - began:.1f} s)", flush=True)
        except Wrong as problem:
            failures += 1
            print(f"wrong: {name}: {problem}", flush=True)
    if not executed:
        print("no check has run", file=sys.stderr)
    print(f"executed: {space.dumped} databases dumped")
    return 1 if failures or not executed else 0
