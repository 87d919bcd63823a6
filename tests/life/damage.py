"""Finds a member's processes and stored files, so that a fault can hit them."""

from __future__ import annotations

import json
import mmap
import os
from pathlib import Path

from members import Member

# The server starts the holder, so this is their order among a replica's descendants.
PROCESSES = ["server", "holder"]
# Below this depth, a path may be too long to open.
DEPTH_MAX = 6


def descendants_of(process_id: int) -> list[int]:
    found = []
    for children in Path(f"/proc/{process_id}/task").glob("*/children"):
        for child in map(int, children.read_text().split()):
            found += [child, *descendants_of(child)]
    return found


def is_rehearsing(process_id: int) -> bool:
    return int(Path(f"/proc/{process_id}/oom_score_adj").read_text()) == 1000


def program_processes(member: Member) -> dict[str, int]:
    """Returns the ids of the program's processes, or nothing while it starts or stops."""
    assert member.process
    try:
        ids = [
            process_id
            for process_id in descendants_of(member.process.pid)
            if b"files.py" in Path(f"/proc/{process_id}/cmdline").read_bytes().split(b"\0")
            and not is_rehearsing(process_id)
        ]
    except (FileNotFoundError, ProcessLookupError):
        return {}
    return dict(zip(PROCESSES, ids)) if len(ids) == len(PROCESSES) else {}


def hashed_state(member: Member) -> Path | None:
    """Returns the folder of the newest state, once the member has stored its hash."""
    store = Path(member.data, "versions")
    folders = {
        int(note.parent.name.split("-")[1]): note.parent for note in store.glob("kept-*/note")
    }
    hashed = [int(state.name.split("-")[1]) for state in store.glob("state-*")]
    # A folder keeps its name if the program executed nothing before the next state.
    if not folders or max(hashed, default=-1) < max(folders):
        return None
    return folders[max(folders)]


def state_files(state: Path) -> list[Path]:
    """Lists files that the state's hash covers."""
    return [state / "index", *files_below(state / "home"), *files_below(state / "work/tree")]


def version_files(member: Member, number: int) -> list[Path]:
    """Lists the files that the hash of this version covers."""
    for settings in Path(member.data, "versions").glob("*/files/version.json"):
        version = settings.parent.parent
        is_stored = len(version.name) == 64
        if is_stored and read_number(settings) == number:
            return [version / "line", *files_below(version / "files")]
    return []


def read_number(settings: Path) -> int | None:
    try:
        return int(json.loads(settings.read_text())["number"])
    except (ValueError, KeyError):
        # An earlier step has damaged this version, and the member has not needed it since.
        return None


def files_below(folder: Path, depth: int = DEPTH_MAX) -> list[Path]:
    files = []
    for entry in sorted(os.scandir(folder), key=lambda entry: entry.name):
        if entry.is_dir(follow_symlinks=False) and depth > 0:
            files += files_below(Path(entry.path), depth - 1)
        elif entry.is_file(follow_symlinks=False) and entry.stat().st_size > 0:
            files.append(Path(entry.path))
    return files


def flip_bit(file: Path, number: int) -> None:
    """Flips the bit that the number selects. Like bit rot, it changes none of the file's times."""
    with open(file, "r+b") as stream, mmap.mmap(stream.fileno(), 0) as memory:
        memory[number // 8 % len(memory)] ^= 1 << number % 8
