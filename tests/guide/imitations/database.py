"""Stands in for PostgreSQL and for its driver, which take minutes on two cores.

As a program, it executes statements with SQLite. The shop's image has it as the module `psycopg`.
A statement and its rows are each one line of JSON.
"""

from __future__ import annotations

import json
import os
import signal
import socket
import socketserver
import sqlite3
from contextlib import closing
from typing import NamedTuple, Sequence
from urllib.parse import urlsplit

PORT = 5432


class Cursor(NamedTuple):
    rows: list[list[object]]

    def fetchall(self) -> list[list[object]]:
        return self.rows

    def fetchone(self) -> list[object]:
        return self.rows[0]


class Connection:
    def __init__(self, host: str | None) -> None:
        self.stream = socket.create_connection((host, PORT)).makefile("rw")

    def execute(self, statement: str, values: Sequence[object] = ()) -> Cursor:
        print(json.dumps([statement, values]), file=self.stream, flush=True)
        return Cursor(json.loads(self.stream.readline()))


def connect(url: str, autocommit: bool) -> Connection:
    assert autocommit
    return Connection(urlsplit(url).hostname)


class Session(socketserver.StreamRequestHandler):
    def handle(self) -> None:
        file = os.environ["PGDATA"] + "/shop.db"
        with closing(sqlite3.connect(file, isolation_level=None)) as db:
            for statement, values in map(json.loads, self.rfile):
                statement = statement.replace("%s", "?").replace("serial", "integer")
                rows = db.execute(statement, values).fetchall()
                self.wfile.write(json.dumps(rows).encode() + b"\n")


if __name__ == "__main__":
    signal.signal(signal.SIGTERM, lambda number, frame: os._exit(0))
    socketserver.ThreadingTCPServer(("0.0.0.0", PORT), Session).serve_forever()
