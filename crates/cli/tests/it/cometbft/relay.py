"""Wraps CometBFT: runs the real program, relays its ABCI messages, and kills at crash points.

The first line of the file `plan`, in the replica's folder, is the next crash point:
`STEP MOMENT VICTIM`. The line is removed when the point is reached.
"""

from __future__ import annotations

import contextlib
import os
import signal
import socket
import subprocess
import sys
import threading
from collections.abc import Iterator
from pathlib import Path

# The field numbers of requests and of their responses.
STEPS = {
    "Info": (3, 4),
    "InitChain": (5, 6),
    "Query": (6, 7),
    "CheckTx": (8, 9),
    "Commit": (11, 12),
    "OfferSnapshot": (13, 14),
    "ApplySnapshotChunk": (15, 16),
    "PrepareProposal": (16, 17),
    "ProcessProposal": (17, 18),
    "FinalizeBlock": (20, 21),
}
PLAN = Path("../../plan")
# A process reaches at most one crash point, and does not exit while it handles that point.
REACHED = threading.Lock()
CRASHING = threading.Lock()


def next_point() -> list[str]:
    """Return the next crash point, or nothing."""
    return PLAN.read_text().split()[:3] if PLAN.exists() else []


def remove_point() -> None:
    """Remove the first line of the plan in one step."""
    rest = PLAN.with_suffix(".rest")
    rest.write_text(PLAN.read_text().partition("\n")[2])
    rest.replace(PLAN)


def frames(source: socket.socket) -> Iterator[tuple[int, bytes]]:
    """Yield the field number and the bytes of each message."""
    stream = source.makefile("rb")
    while prefix := stream.read(1):
        while prefix[-1] & 0x80 and (byte := stream.read(1)):
            prefix += byte
        message = stream.read(sum((byte & 0x7F) << 7 * i for i, byte in enumerate(prefix)))
        tag = message[0] if message[0] < 0x80 else message[0] & 0x7F | message[1] << 7
        yield tag >> 3, prefix + message


def crash(victim: str, cometbft: int) -> None:
    """Kill the victims. The relay's parent is the guard, whose parent is the replica."""
    CRASHING.acquire()
    remove_point()
    replica = Path(f"/proc/{os.getppid()}/stat").read_text().rpartition(") ")[2].split()[1]
    if victim != "replica":
        os.kill(cometbft, signal.SIGKILL)
    if victim != "cometbft":
        os.kill(int(replica), signal.SIGKILL)
    CRASHING.release()


def forward(source: socket.socket, target: socket.socket, moment: str, cometbft: int) -> None:
    """Relay requests (`before` the replica sees them) or responses (`after` it has answered)."""
    with contextlib.suppress(OSError):
        for field, frame in frames(source):
            point = next_point()
            if point[1:2] == [moment] and STEPS[point[0]][moment == "after"] == field:
                if not REACHED.acquire(blocking=False):
                    break
                crash(point[2], cometbft)
                break
            target.sendall(frame)
        target.shutdown(socket.SHUT_RDWR)


def accept(listener: socket.socket, cometbft: int) -> None:
    """Connect each of CometBFT's connections to the replica."""
    while True:
        inner, _ = listener.accept()
        outer = socket.socket(socket.AF_UNIX)
        outer.connect("abci.sock")
        for ends in (inner, outer, "before"), (outer, inner, "after"):
            threading.Thread(target=forward, args=(*ends, cometbft), daemon=True).start()


def main() -> None:
    """Run CometBFT until it ends."""
    if sys.argv[1] == "version":
        print("0.38.27")
        return
    Path("relay.sock").unlink(missing_ok=True)
    listener = socket.socket(socket.AF_UNIX)
    listener.bind("relay.sock")
    listener.listen()
    # CometBFT has its own crash points between its writes: `NUMBER inside cometbft`.
    point = next_point()
    inside = {"FAIL_TEST_INDEX": point[0]} if point[1:2] == ["inside"] else {}
    command = [os.environ["REAL_COMETBFT"], *sys.argv[1:], "--proxy_app", "unix://relay.sock"]
    child = subprocess.Popen(command, env=os.environ | inside)
    threading.Thread(target=accept, args=(listener, child.pid), daemon=True).start()
    if child.wait() == 1 and inside:
        remove_point()
    CRASHING.acquire()
    os._exit(1)


main()
