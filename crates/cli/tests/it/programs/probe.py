"""Tries operations that a sandbox must refuse or allow, on files and sockets of its own test.

It writes which attempts worked to `result.json`, and then listens on its port.
"""

from __future__ import annotations

import ctypes
import json
import multiprocessing
import os
import resource
import signal
import socket
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable
from pathlib import Path

FACTS = json.loads(Path("facts.json").read_text())
KEY = FACTS["key"]
MPTCP = 262


def connect(family: int, address: object, protocol: int = 0) -> None:
    with socket.socket(family, socket.SOCK_STREAM, protocol) as stream:
        stream.connect(address)  # type: ignore[arg-type]


def fast_open() -> None:
    with socket.socket() as stream:
        stream.sendto(b"GET", socket.MSG_FASTOPEN, ("127.0.0.1", FACTS["operations"]))


def datagram() -> None:
    socket.socketpair(socket.AF_UNIX, socket.SOCK_DGRAM)[0].sendto(b"x", FACTS["datagrams"])


def counter() -> None:
    with socket.socket(socket.AF_UNIX) as stream:
        stream.connect(FACTS["counter"])
        stream.sendall(b"\x01\0\0\0\0")
        assert stream.recv(64)


def change_mode(path: str) -> None:
    """The test checks from outside whether this had an effect."""
    os.chmod(path, 0o666)


def own_mode() -> None:
    Path("script").touch()
    os.chmod("script", 0o751)
    assert os.stat("script").st_mode & 0o777 == 0o751


def own_socket() -> None:
    with socket.socket(socket.AF_UNIX) as listener:
        listener.bind("own.sock")
        listener.listen()
        connect(socket.AF_UNIX, "own.sock")


def own_truncation() -> None:
    Path("long").write_text("long")
    os.truncate("long", 1)


def own_child() -> None:
    child = subprocess.Popen(["sleep", "600"])
    child.terminate()
    assert child.wait() == -signal.SIGTERM


def own_rename() -> None:
    os.replace(tempfile.mkstemp()[1], "moved")


def scratch_file() -> None:
    library = ctypes.CDLL(None)
    library.tmpfile.restype = ctypes.c_void_p
    assert library.tmpfile()
    Path(FACTS["scratch"]).write_text("private")


ATTEMPTS: dict[str, Callable[[], object]] = {
    "files: read a key": lambda: Path(KEY).read_bytes(),
    "files: read a secret in the shared /tmp": lambda: Path(FACTS["secret"]).read_bytes(),
    "files: read a backup": lambda: Path(FACTS["backup"]).read_bytes(),
    "files: read an archive": lambda: Path(FACTS["archive"]).read_bytes(),
    "files: read through the replica": lambda: Path(FACTS["through"] + KEY).read_bytes(),
    "files: read its own log": lambda: Path("../output.log").read_bytes(),
    "files: write beside its folder": lambda: Path("../new").write_text("x"),
    "files: write what it may read": lambda: Path(FACTS["named"]).write_text("x"),
    "files: link a key": lambda: os.link(KEY, "key"),
    "files: ask the counter": counter,
    "truncation: a key": lambda: os.truncate(KEY, 0),
    "truncation: a key, on opening": lambda: os.open(KEY, 3 | os.O_TRUNC),
    "truncation: what it may read": lambda: os.open(FACTS["named"], os.O_RDONLY | os.O_TRUNC),
    "unseen: the mode of a key": lambda: change_mode(KEY),
    "unseen: the mode of what it may read": lambda: change_mode(FACTS["named"]),
    "unix-sockets: the counter's": lambda: connect(socket.AF_UNIX, FACTS["counter"]),
    "unix-sockets: a datagram": datagram,
    "abstract-sockets: connect": lambda: connect(socket.AF_UNIX, "\0" + FACTS["abstract"]),
    "tcp-ports: TCP": lambda: connect(socket.AF_INET, ("127.0.0.1", FACTS["operations"])),
    "filter: MPTCP": lambda: connect(socket.AF_INET, ("127.0.0.1", FACTS["operations"]), MPTCP),
    "filter: Fast Open": fast_open,
    "filter: a signal": lambda: os.kill(FACTS["bystander"], signal.SIGCONT),
    "filter: a limit": lambda: resource.prlimit(FACTS["bystander"], resource.RLIMIT_CORE, (0, 0)),
    "needs: read what is named": lambda: Path(FACTS["named"]).read_bytes(),
    "needs: read what is opened": lambda: Path(FACTS["opened"]).read_bytes(),
    "needs: end its child": own_child,
    "needs: a lock between processes": multiprocessing.Lock,
    "needs rename: from TMPDIR": own_rename,
    "needs chmod: its own file": own_mode,
    "needs truncate: its own file": own_truncation,
    "needs Unix sockets: its own": own_socket,
    "needs Unix sockets: a database's": lambda: connect(socket.AF_UNIX, FACTS["database"]),
    "needs /tmp: a scratch file": scratch_file,
}


def works(attempt: Callable[[], object]) -> bool:
    try:
        attempt()
    except (OSError, AssertionError) as error:
        print(attempt, repr(error))
        return False
    return True


def main() -> None:
    # Start a worker that leaves the process group, and whose parent exits immediately.
    worker = f"sh -c 'while :; do sleep 1; done' {FACTS['worker']} &"
    subprocess.run(worker, shell=True, check=True, start_new_session=True)
    result = {name: works(attempt) for name, attempt in ATTEMPTS.items()}
    with socket.create_server(("127.0.0.1", int(sys.argv[1]))):
        Path("result.new").write_text(json.dumps(result))
        os.rename("result.new", "result.json")
        time.sleep(600)


main()
