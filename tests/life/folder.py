"""Changes and describes a folder. The program `files.py` and its model both run this code.

A *call* is a list: the name of a function in `CALLS`, a path, and that function's other arguments.
"""

from __future__ import annotations

import hashlib
import mmap
import os
import shutil
import socket
import stat
from contextlib import ExitStack, contextmanager
from typing import Any, Callable, Iterator

# Operations set only times before 2017. Later times come from a clock, which the model lacks.
SET_TIME_NS_MAX = 1_500_000_000 * 10**9
LISTED_COUNT = 130
CHUNK_BYTES = 1 << 16
READ_FOLDER = os.O_RDONLY | os.O_DIRECTORY


@contextmanager
def opened(path: str, flags: int = os.O_RDWR, parent: int | None = None) -> Iterator[int]:
    descriptor = os.open(path, flags, 0o644, dir_fd=parent)
    try:
        yield descriptor
    finally:
        os.close(descriptor)


def data_of(number: int, length: int) -> bytes:
    return hashlib.shake_128(b"%d" % number).digest(length)


def write(path: str, offset: int, number: int, length: int) -> None:
    with opened(path, os.O_WRONLY | os.O_CREAT) as file, open(file, "wb", closefd=False) as stream:
        stream.seek(offset)
        stream.write(data_of(number, length))


def write_text(path: str, text: str) -> None:
    with open(path, "w") as file:
        file.write(text)


def write_mapped(path: str, offset: int, number: int, length: int) -> None:
    with opened(path) as file, mmap.mmap(file, 0) as memory:
        # After this read, tmpfs does not notice the write, and changes none of the file's times.
        old = memory[offset : offset + length]
        memory[offset : offset + length] = data_of(number, len(old))


def punch(path: str, offset: int, length: int) -> None:
    with opened(path) as file, mmap.mmap(file, 0) as memory:
        memory.madvise(mmap.MADV_REMOVE, offset, length)


def allocate(path: str, length: int) -> None:
    with opened(path) as file:
        os.posix_fallocate(file, 0, length)


def borrow_space(path: str, length: int) -> None:
    """Takes space for a moment, as a program does for an upload that it converts."""
    with opened(path, os.O_RDWR | os.O_CREAT) as file:
        os.remove(path)
        os.posix_fallocate(file, 0, length)


def measure(path: str) -> list[int]:
    """Returns what a program can learn about holes. A replay must learn the same."""
    with opened(path, os.O_RDONLY) as file:
        return [os.fstat(file).st_blocks, os.lseek(file, 0, os.SEEK_HOLE)]


def read_time(path: str) -> int:
    """A replay must show the same time."""
    return os.lstat(path).st_mtime_ns


def fill(path: str, number: int) -> None:
    """Makes a folder whose listing needs several calls, in another order than that of its names."""
    shutil.rmtree(path, ignore_errors=True)
    os.mkdir(path)
    for entry in range(LISTED_COUNT):
        write_text(f"{path}/{data_of(number + entry, 125).hex()}", "")


def is_listed_in_order(path: str) -> bool:
    names = os.listdir(path)
    return names == sorted(names)


def set_time(path: str, time_ns: int) -> None:
    os.utime(path, ns=(time_ns, time_ns), follow_symlinks=False)


def bind(path: str) -> None:
    if os.path.lexists(path):
        os.remove(path)
    with socket.socket(socket.AF_UNIX) as listener:
        listener.bind(path)


def nest(path: str, depth: int, name_bytes: int, number: int) -> None:
    """Writes a file below a chain of folders. If that fails, it leaves none of them."""
    try:
        with ExitStack() as stack:
            parent = None
            for name in [path] + ["d" * name_bytes] * depth:
                if not os.access(name, os.F_OK, dir_fd=parent):
                    os.mkdir(name, dir_fd=parent)
                parent = stack.enter_context(opened(name, READ_FOLDER, parent))
            file = stack.enter_context(opened("leaf", os.O_WRONLY | os.O_CREAT, parent))
            os.write(file, data_of(number, 100))
    except OSError:
        shutil.rmtree(path, ignore_errors=True)
        raise


CALLS: dict[str, Callable[..., object]] = {
    "write": write,
    "write-text": write_text,
    "write-mapped": write_mapped,
    "punch": punch,
    "allocate": allocate,
    "borrow-space": borrow_space,
    "measure": measure,
    "touch": os.utime,
    "read-time": read_time,
    "fill": fill,
    "list": is_listed_in_order,
    "truncate": os.truncate,
    "remove": os.remove,
    "make-folder": os.mkdir,
    "remove-folder": os.rmdir,
    "rename": os.rename,
    "link": os.link,
    "symlink": lambda path, target: os.symlink(target, path),
    "set-mode": os.chmod,
    "set-time": set_time,
    "set-attribute": lambda path, name, text: os.setxattr(path, name, text.encode()),
    "make-fifo": os.mkfifo,
    "bind": bind,
    "nest": nest,
}
CALLS_WITH_TWO_PATHS = ["rename", "link"]
# This request makes the holder abort, so it must have no effect.
ABORT_CALLS = [["abort"]]

# The description covers `tree`. No checkpoint promises to keep the sockets and PID files in `run`.
TREE = "tree"
MIXED = "tree/mixed"
LASTING = "tree/lasting"
RUN = "run"


def prepare(root: str) -> None:
    for folder in (MIXED, LASTING, RUN):
        os.makedirs(os.path.join(root, folder), exist_ok=True)


def apply(root: str, calls: list[list[Any]]) -> list[object]:
    """Makes the calls below `root`, and returns their results."""
    results = []
    for name, path, *arguments in calls:
        if name in CALLS_WITH_TWO_PATHS:
            arguments = [os.path.join(root, arguments[0])]
        results.append(CALLS[name](os.path.join(root, path), *arguments))
    return results


def describe(root: str) -> dict[str, str]:
    """Returns everything that a checkpoint must keep, by path."""
    with opened(root or ".", READ_FOLDER) as parent:
        return dict(describe_entry(parent, TREE, TREE))


def describe_entry(parent: int, name: str, path: str) -> Iterator[tuple[str, str]]:
    # A path may be too long for the kernel, so each entry is reached through its folder.
    status = os.lstat(name, dir_fd=parent)
    mode = status.st_mode
    facts = [stat.filemode(mode)]
    if status.st_mtime_ns <= SET_TIME_NS_MAX:
        facts.append(f"time={status.st_mtime_ns}")
    if not stat.S_ISDIR(mode):
        facts.append(f"links={status.st_nlink}")
    if stat.S_ISLNK(mode):
        facts.append(f"target={os.readlink(name, dir_fd=parent)}")
    if stat.S_ISDIR(mode) or stat.S_ISREG(mode):
        with unlocked(parent, name, mode), opened(name, os.O_RDONLY, parent) as entry:
            for attribute in sorted(os.listxattr(entry)):
                if attribute.startswith("user."):
                    facts.append(f"{attribute}={os.getxattr(entry, attribute).hex()}")
            if stat.S_ISREG(mode):
                facts.append(f"bytes={status.st_size} hash={hash_file(entry)}")
            else:
                for child in sorted(os.listdir(entry)):
                    yield from describe_entry(entry, child, f"{path}/{child}")
    yield path, " ".join(facts)


@contextmanager
def unlocked(parent: int, name: str, mode: int) -> Iterator[None]:
    """Lets the owner read an entry for a moment."""
    needed = 0o500 if stat.S_ISDIR(mode) else 0o400
    is_locked = mode & needed != needed
    if is_locked:
        os.chmod(name, stat.S_IMODE(mode) | needed, dir_fd=parent)
    yield
    if is_locked:
        os.chmod(name, stat.S_IMODE(mode), dir_fd=parent)


def hash_file(file: int) -> str:
    digest, zeros = hashlib.sha256(), bytes(CHUNK_BYTES)
    for chunk in iter(lambda: os.read(file, CHUNK_BYTES), b""):
        # Hashing all of a large hole could exceed the timeout of a request.
        digest.update(b"0" if chunk == zeros else b"1" + chunk)
    return digest.hexdigest()[:16]
