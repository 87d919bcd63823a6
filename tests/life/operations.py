"""Draws the operations that clients ask of `files.py`. Each is a list of calls that fit the model.

To add an operation, name it in `EDITIONS`, and write its `draw_` method. Operations on `MIXED` build
on each other. Those on `LASTING` undo nothing, so that a loss still shows many steps later.
"""

from __future__ import annotations

import mmap
import os
import random
import stat
from typing import Any, List, NamedTuple

from folder import LASTING, MIXED, RUN, SET_TIME_NS_MAX

Calls = List[List[Any]]

# Each operation has the first edition that promises to keep its result.
EDITIONS = {
    "create": 0,
    "write": 0,
    "append": 0,
    "mmap": 0,
    "hole": 0,
    "punch": 0,
    "allocate": 0,
    "truncate": 0,
    "folder": 0,
    "link": 0,
    "symlink": 0,
    "rename": 0,
    "replace": 0,
    "mode": 0,
    "delete": 0,
    "lock": 0,
    "time": 0,
    "socket": 0,
    "pid-file": 0,
    "deep-path": 0,
    "upload": 0,
    "pid-upload": 3,
    "write-and-time": 3,
    "any-time": 3,
    "measure": 3,
    "attribute": 3,
    "fifo": 3,
    "longest-path": 3,
    "overlong-path": 3,
    "read-time": 4,
    "script": 4,
    "touch": 4,
    "list": 4,
}
# The sandbox may make these fail instead of keeping their results. Each is a single call.
REFUSABLE = ["attribute", "fifo", "longest-path", "overlong-path"]
REFUSALS = ["ENOTSUP", "EOPNOTSUPP", "EPERM", "EACCES", "ENAMETOOLONG"]

# Some of these mean something to Quorate elsewhere. The last one is not valid UTF-8.
NAMES = ["a", "b", "A", "a.db", "a.db-wal", "note", "index", ".git", "node_modules", ".cache"]
NAMES += ["a.py", "a.db.wal"]
NAMES += ["quorate.toml", "pyvenv.cfg", "-rf", " ", "...", "a\nb", "a\\b", "*", "é茶", "\udcff"]
LONGEST_NAME = "n" * 255
FILE_MODES = [0o644, 0o600, 0o666, 0o755, 0o700, 0o611, 0o444, 0o200, 0o000, 0o4755]
FOLDER_MODES = [0o755, 0o700, 0o777, 0o1777, 0o2755, 0o555, 0o000]
LINK_TARGETS = ["a", ".", "..", "../a", "missing", "/missing/a", "a//b/", LONGEST_NAME]
LENGTHS = [1, 100, 4095, 4096, 4097, 70_000, 300_000]
ENTRIES_MAX = 30
# This is less than the margin below which a replica makes no call.
UPLOAD_BYTES = 8 << 20


class Operation(NamedTuple):
    name: str
    calls: Calls


class Entry(NamedTuple):
    path: str
    status: os.stat_result


class Operations:
    """A `draw_` method returns no calls if the model has nothing that it could act on."""

    def __init__(self, model: str, seed: int, names: list[str]) -> None:
        self.model = model
        self.random = random.Random(seed)
        self.names = names
        self.number = 0
        self.entries: list[Entry] = []

    def draw(self, name: str | None = None) -> Operation:
        self.number += 1
        self.entries = self.list_entries(MIXED)
        if name is None:
            is_crowded = len(self.entries) > ENTRIES_MAX
            name = "delete" if is_crowded else self.random.choice(self.names)
        calls = getattr(self, "draw_" + name.replace("-", "_"))()
        return Operation(name, calls) if calls else Operation("create", self.draw_create())

    def list_entries(self, folder: str) -> list[Entry]:
        """Lists what the program can change. It is not root, so locked folders stop it."""
        entries = []
        for name in sorted(os.listdir(f"{self.model}/{folder}")):
            entry = Entry(f"{folder}/{name}", os.lstat(f"{self.model}/{folder}/{name}"))
            entries.append(entry)
            if is_open_folder(entry):
                entries += self.list_entries(entry.path)
        return entries

    def pick(self, entries: list[Entry]) -> list[Entry]:
        """Returns one of the entries, if there are any."""
        return self.random.sample(entries, min(1, len(entries)))

    def pick_file(self, bytes_min: int = 0) -> list[Entry]:
        files = [entry for entry in self.entries if is_plain_file(entry)]
        return self.pick([file for file in files if file.status.st_size >= bytes_min])

    def new_path(self, names: list[str] = NAMES, outside: str | None = None) -> str:
        folders = [MIXED, *(entry.path for entry in self.entries if is_open_folder(entry))]
        if outside:
            folders = [folder for folder in folders if not f"{folder}/".startswith(f"{outside}/")]
        folder = self.random.choice(folders)
        path = f"{folder}/{self.random.choice(names)}"
        if os.path.lexists(f"{self.model}/{path}"):
            return f"{folder}/{self.number}"
        return path

    def write(self, path: str, offset: int = 0) -> list[Any]:
        return ["write", path, offset, self.number, self.random.choice(LENGTHS)]

    def offset_in(self, file: Entry) -> int:
        return self.random.randrange(file.status.st_size)

    def old_time_ns(self) -> int:
        # Finer times are a documented limit.
        milliseconds = self.random.randrange(SET_TIME_NS_MAX // 10**6)
        return self.random.choice([0, -86_400_000, milliseconds, milliseconds]) * 10**6

    def draw_create(self) -> Calls:
        return [self.write(self.new_path([*NAMES, LONGEST_NAME]))]

    def draw_write(self) -> Calls:
        return [self.write(file.path, self.offset_in(file)) for file in self.pick_file(1)]

    def draw_append(self) -> Calls:
        return [self.write(file.path, file.status.st_size) for file in self.pick_file()]

    def draw_mmap(self) -> Calls:
        return [
            ["write-mapped", file.path, self.offset_in(file), self.number, 5000]
            for file in self.pick_file(1)
        ]

    def draw_hole(self) -> Calls:
        return [self.write(file.path, file.status.st_size + 200_000) for file in self.pick_file()]

    def draw_punch(self) -> Calls:
        page = mmap.PAGESIZE
        return [
            ["punch", file.path, self.offset_in(file) // page * page, 16 * page]
            for file in self.pick_file(1)
        ]

    def draw_allocate(self) -> Calls:
        return [["allocate", file.path, self.random.choice(LENGTHS)] for file in self.pick_file()]

    def draw_truncate(self) -> Calls:
        length = self.random.choice([0, *LENGTHS])
        return [["truncate", file.path, length] for file in self.pick_file()]

    def draw_folder(self) -> Calls:
        return [["make-folder", self.new_path()]]

    def draw_link(self) -> Calls:
        return [["link", file.path, self.new_path()] for file in self.pick_file()]

    def draw_symlink(self) -> Calls:
        return [["symlink", self.new_path(), self.random.choice(LINK_TARGETS)]]

    def draw_rename(self) -> Calls:
        movable = [entry for entry in self.entries if is_open_folder(entry) or not is_folder(entry)]
        return [
            ["rename", entry.path, self.new_path(outside=entry.path)]
            for entry in self.pick(movable)
        ]

    def draw_replace(self) -> Calls:
        """Renames a new file over an old entry, as editors and databases do."""
        for old in self.pick([entry for entry in self.entries if not is_folder(entry)]):
            new = self.new_path()
            return [self.write(new), ["rename", new, old.path]]
        return []

    def draw_mode(self) -> Calls:
        for entry in self.pick([entry for entry in self.entries if not is_link(entry)]):
            modes = FOLDER_MODES if is_folder(entry) else FILE_MODES
            return [["set-mode", entry.path, self.random.choice(modes)]]
        return []

    def draw_delete(self) -> Calls:
        for entry in self.pick(self.entries):
            if not is_folder(entry):
                return [["remove", entry.path]]
            if os.listdir(f"{self.model}/{entry.path}"):
                # A later deletion can then reach the folder's entries.
                return [["set-mode", entry.path, 0o755]]
            return [["remove-folder", entry.path]]
        return []

    def draw_lock(self) -> Calls:
        folder = self.new_path()
        file = f"{folder}/locked"
        locks = [["set-mode", path, 0] for path in (file, folder)]
        return [["make-folder", folder], self.write(file), *locks]

    def draw_time(self) -> Calls:
        """Dates a file that an earlier request wrote."""
        path = f"{LASTING}/dated"
        if not os.path.exists(f"{self.model}/{path}"):
            return [self.write(path)]
        return [["set-time", path, self.old_time_ns()]]

    def draw_socket(self) -> Calls:
        return [["bind", f"{RUN}/server.sock"]]

    def draw_pid_file(self) -> Calls:
        return [["write-text", f"{RUN}/server.pid", f"{self.number}\n"]]

    def draw_deep_path(self) -> Calls:
        return [["nest", f"{LASTING}/deep", 12, 150, self.number]]

    def draw_upload(self) -> Calls:
        return [["borrow-space", f"{RUN}/upload", UPLOAD_BYTES], self.write(f"{LASTING}/upload")]

    def draw_pid_upload(self) -> Calls:
        path = f"{LASTING}/{self.number}.pid"
        return [
            ["write-text", path, self.random.choice(["tea", "1 2\n", "1\ntea\n"])],
            ["make-folder", f"{path}.pid"],
            ["write-text", f"{path}.pid/number", "1\n"],
        ]

    def draw_write_and_time(self) -> Calls:
        path = f"{LASTING}/photo"
        return [self.write(path), ["set-time", path, self.old_time_ns()]]

    def draw_any_time(self) -> Calls:
        """Dates an entry that other operations may rename or link."""
        return [["set-time", entry.path, self.old_time_ns()] for entry in self.pick(self.entries)]

    def draw_measure(self) -> Calls:
        return [["measure", file.path] for file in self.pick_file(1)]

    def draw_read_time(self) -> Calls:
        return [["read-time", entry.path] for entry in self.pick(self.entries)]

    def draw_script(self) -> Calls:
        return self.show_time_around(self.write(f"{LASTING}/script.py"))

    def draw_touch(self) -> Calls:
        return self.show_time_around(["touch", f"{LASTING}/lease"])

    def show_time_around(self, call: list[Any]) -> Calls:
        """Shows the time that an earlier request has given a file, and the new one."""
        path = call[1]
        if not os.path.exists(f"{self.model}/{path}"):
            return [self.write(path)]
        return [["read-time", path], call, ["read-time", path]]

    def draw_list(self) -> Calls:
        return [["fill", f"{RUN}/many", self.number], ["list", f"{RUN}/many"]]

    def draw_attribute(self) -> Calls:
        return [["set-attribute", LASTING, f"user.tea{self.number % 16}", str(self.number)]]

    def draw_fifo(self) -> Calls:
        return [["make-fifo", f"{LASTING}/{self.number}.fifo"]]

    def draw_longest_path(self) -> Calls:
        """The path fits the kernel's 4,096 bytes for the program, but not for its replica."""
        return [["nest", f"{LASTING}/longest", 16, 252, self.number]]

    def draw_overlong_path(self) -> Calls:
        """A program that walks through descriptors can exceed that limit itself."""
        return [["nest", f"{LASTING}/overlong", 20, 252, self.number]]


def is_folder(entry: Entry) -> bool:
    return stat.S_ISDIR(entry.status.st_mode)


def is_link(entry: Entry) -> bool:
    return stat.S_ISLNK(entry.status.st_mode)


def is_open_folder(entry: Entry) -> bool:
    return is_folder(entry) and entry.status.st_mode & 0o700 == 0o700


def is_plain_file(entry: Entry) -> bool:
    """Says whether a write has the same effect for the model's root user, and on any disk."""
    mode = entry.status.st_mode
    # Only some file systems replace a set time when they punch a hole or write through `mmap`.
    has_set_time = entry.status.st_mtime_ns <= SET_TIME_NS_MAX
    return stat.S_ISREG(mode) and mode & 0o6600 == 0o600 and not has_set_time
