"""python3 kv.py PORT: responds like the built-in service `kv`, using only the standard library.

It keeps its values in files, or in PostgreSQL if DATABASE_URL is set.
"""

import ctypes
import json
import os
import sys
import threading
import zlib
from collections.abc import Iterator
from contextlib import contextmanager
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from typing import Optional, Union

# PGRES_COMMAND_OK and PGRES_TUPLES_OK of libpq.
SUCCEEDED = (1, 2)


class File:
    """One key, stored in a file with its name."""

    def __init__(self, key: str) -> None:
        self.path = Path(f"value-{key}")

    def read(self) -> Optional[bytes]:
        return self.path.read_bytes() if self.path.exists() else None

    def write(self, value: Optional[bytes]) -> None:
        if value is None:
            self.path.unlink()
        else:
            self.path.write_bytes(value)


class Connection:
    """A connection to PostgreSQL through libpq, which comes with it."""

    def __init__(self) -> None:
        self.pq = ctypes.CDLL("libpq.so.5")
        self.pq.PQconnectdb.restype = self.pq.PQexec.restype = ctypes.c_void_p
        self.pq.PQgetvalue.restype = self.pq.PQerrorMessage.restype = ctypes.c_char_p
        self.handle = ctypes.c_void_p(self.pq.PQconnectdb(os.environ["DATABASE_URL"].encode()))

    def query(self, sql: str) -> Optional[str]:
        """Return the first value of the result. An error closes the connection."""
        result = ctypes.c_void_p(self.pq.PQexec(self.handle, sql.encode()))
        succeeded = self.pq.PQresultStatus(result) in SUCCEEDED
        value = self.pq.PQgetvalue(result, 0, 0).decode() if self.pq.PQntuples(result) else None
        self.pq.PQclear(result)
        if not succeeded:
            reason = self.pq.PQerrorMessage(self.handle).decode()
            self.pq.PQfinish(self.handle)
            raise ConnectionError(reason)
        return value


class Row:
    """One key, in a transaction that has locked it."""

    def __init__(self, connection: Connection, key: str) -> None:
        self.connection, self.key = connection, key.encode().hex()
        connection.query(f"SELECT pg_advisory_xact_lock({zlib.crc32(key.encode())})")

    def read(self) -> Optional[bytes]:
        value = self.connection.query(f"SELECT value FROM kv WHERE key = '{self.key}'")
        return None if value is None else bytes.fromhex(value)

    def write(self, value: Optional[bytes]) -> None:
        self.connection.query(f"DELETE FROM kv WHERE key = '{self.key}'")
        if value is not None:
            self.connection.query(f"INSERT INTO kv VALUES ('{self.key}', '{value.hex()}')")


idle: list[Connection] = []
lock = threading.Lock()


def connect(request: str) -> Connection:
    """Return a working connection for this request. Idle ones may have broken."""
    while True:
        with lock:
            pooled = idle.pop() if idle else None
        connection = pooled or Connection()
        try:
            connection.query(f"SELECT set_config('quorate.session', '{request}', false)")
            return connection
        except ConnectionError:
            if pooled is None:
                raise


@contextmanager
def locked(key: str, request: str) -> Iterator[Union[File, Row]]:
    if "DATABASE_URL" not in os.environ:
        with lock:
            yield File(key)
        return
    connection = connect(request)
    connection.query("BEGIN")
    yield Row(connection, key)
    connection.query("COMMIT")
    connection.query("SELECT set_config('quorate.session', '', false)")
    with lock:
        idle.append(connection)


def execute(store: Union[File, Row], method: str, body: bytes) -> tuple[int, bytes]:
    """Values are kept compressed, so that the largest body fits into one statement."""
    stored = store.read()
    value = None if stored is None else zlib.decompress(stored)
    if method == "POST":
        request, actual = json.loads(body), None if value is None else value.decode()
        if request["expect"] != actual:
            return 409, json.dumps({"actual": actual}).encode()
        store.write(zlib.compress(request["set"].encode()))
        return 200, b""
    if method == "PUT":
        store.write(zlib.compress(body, 1))
        return (201 if value is None else 204), b""
    if value is None:
        return 404, b""
    if method == "DELETE":
        store.write(None)
        return 204, b""
    return 200, value


class Handler(BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"
    disable_nagle_algorithm = True

    def serve(self) -> None:
        body = self.rfile.read(int(self.headers.get("Content-Length", 0)))
        key = self.path.removeprefix("/kv/").split("/")[0]
        try:
            with locked(key, self.headers.get("Quorate-Request", "")) as store:
                status, response = execute(store, self.command, body)
        except ConnectionError as error:
            print(error, file=sys.stderr, flush=True)
            status, response = 503, b"the database failed"
        self.send_response_only(status)
        if status != 204:
            self.send_header("Content-Type", "text/plain")
            self.send_header("Content-Length", str(len(response)))
        self.end_headers()
        self.wfile.write(response)

    do_GET = do_PUT = do_POST = do_DELETE = serve


ThreadingHTTPServer(("127.0.0.1", int(sys.argv[1])), Handler).serve_forever()
