"""The replicated program of the feature `files`. A POST changes its folder, and a GET describes it.

A second process, the *holder*, counts the writes in its memory, and saves that only on SIGTERM. The
server survives its death, as a web server survives its database's. Below `wrapper.sh`, a holder
waits for space on the disk until it is killed.
"""

from __future__ import annotations

import errno
import json
import os
import resource
import signal
import socket
import sys
import time
from pathlib import Path
from typing import Any

import folder

VERSION = json.loads(Path("version.json").read_text())
SAVED = Path.home() / "count"
ABORT = b"abort"


def has_space() -> bool:
    disk = os.statvfs(".")
    # A real dump of this size would slow down every checkpoint.
    return bool(disk.f_bavail * disk.f_frsize >= VERSION["save_bytes"])


def hold(channel: socket.socket, count: int) -> None:
    """Adds up the numbers that the server sends, and saves the sum once the program must stop."""
    try:
        for message in iter(lambda: channel.recv(20), b""):
            if message == ABORT:
                os.abort()
            count += int(message)
            channel.send(b"%d" % count)
    except ConnectionError:
        # The server has ended in the middle of a request.
        pass
    signal.sigwait([signal.SIGTERM])
    while not has_space():
        if not VERSION["has_wrapper"]:
            sys.exit("the disk has too little space for the save")
        time.sleep(0.1)
    SAVED.with_suffix(".new").write_text(str(count))
    SAVED.with_suffix(".new").replace(SAVED)


def start_holder(count: int) -> socket.socket:
    channel, holder_channel = socket.socketpair()
    signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGTERM])
    if os.fork() == 0:
        channel.close()
        # Only a process that listens counts as a server.
        with socket.create_server(("127.0.0.1", 0)):
            hold(holder_channel, count)
        sys.exit(0)
    signal.pthread_sigmask(signal.SIG_UNBLOCK, [signal.SIGTERM])
    holder_channel.close()
    return channel


class Server:
    def __init__(self) -> None:
        self.count_at_start = int(SAVED.read_text()) if SAVED.exists() else 0
        self.holder = start_holder(self.count_at_start)

    def add_to_count(self, number: int) -> int:
        self.holder.send(b"%d" % number)
        return int(self.holder.recv(20))

    def answer(self, method: bytes, body: bytes) -> tuple[int, dict[str, Any]]:
        if method == b"GET":
            return 200, {"count": self.add_to_count(0), "entries": folder.describe("")}
        if json.loads(body) == folder.ABORT_CALLS:
            self.holder.send(ABORT)
            self.holder.recv(20)
            raise ConnectionError("the holder is gone")
        try:
            results = folder.apply("", json.loads(body))
        except OSError as error:
            # Not every program reports a failed write as a server error.
            return 409, {"failure": errno.errorcode[error.errno or errno.EIO]}
        return 201, {
            "count": self.add_to_count(1),
            "count_at_start": self.count_at_start,
            "version": VERSION["number"],
            "results": results,
        }

    def serve(self, client: socket.socket) -> None:
        # Importing `http.server` under the tracer would take longer than the rest of a checkpoint.
        with client, client.makefile("rb") as stream:
            head = list(iter(lambda: stream.readline().strip(), b""))
            if not head:
                return
            headers = dict(line.lower().split(b":", 1) for line in head[1:])
            body = stream.read(int(headers.get(b"content-length", 0)))
            try:
                status, value = self.answer(head[0].split()[0], body)
            except (OSError, ValueError) as error:
                status, value = 500, {"failure": type(error).__name__}
            body = json.dumps(value).encode()
            response = b"HTTP/1.1 %d \r\nConnection: close\r\nContent-Length: %d\r\n\r\n%s"
            client.sendall(response % (status, len(body), body))


def main() -> None:
    # Python ignores this signal, but most programs die of it.
    signal.signal(signal.SIGXFSZ, signal.SIG_DFL)
    resource.setrlimit(resource.RLIMIT_CORE, (0, 0))
    folder.prepare("")
    server = Server()
    listener = socket.create_server(("127.0.0.1", int(os.environ["PORT"])))
    while True:
        server.serve(listener.accept()[0])


main()
