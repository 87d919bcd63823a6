"""A service that keeps orders in SQLite and uploads in files, for bench/state.sh.

`POST /orders` and `POST /uploads` store `count` items of `kb` kilobytes. `POST /crash` exits.
With the argument `differing`, each start leaves a line that differs between replicas.
"""

import os
import signal
import sqlite3
import sys
import time
from http.server import BaseHTTPRequestHandler, HTTPServer
from urllib.parse import parse_qsl, urlsplit


def content(number: int, kilobytes: int) -> bytes:
    return b"".join(b"%012d%08d" % (number, part) * 50 for part in range(kilobytes))


def last_number() -> int:
    return int(database.execute("SELECT coalesce(max(id), 0) FROM orders").fetchone()[0])


class Orders(BaseHTTPRequestHandler):
    protocol_version, wbufsize = "HTTP/1.1", -1

    def do_POST(self) -> None:
        self.rfile.read(int(self.headers.get("Content-Length", 0)))
        url = urlsplit(self.path)
        if url.path == "/crash":
            os._exit(1)
        query = {name: int(value) for name, value in parse_qsl(url.query)}
        first = last_number() + 1
        with database:
            for number in range(first, first + query.get("count", 1)):
                scan = content(number, query.get("kb", 0))
                if url.path == "/uploads":
                    with open(f"uploads/{number}", "wb") as upload:
                        upload.write(scan)
                    scan = b""
                database.execute("INSERT INTO orders VALUES (?, ?)", (number, scan))
        self.do_GET()

    def do_GET(self) -> None:
        body = b"%d\n" % last_number()
        self.send_response_only(200)
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)


signal.signal(signal.SIGTERM, lambda *_: os._exit(0))
os.makedirs("uploads", exist_ok=True)
database = sqlite3.connect("orders.db")
database.execute("CREATE TABLE IF NOT EXISTS orders (id INTEGER PRIMARY KEY, scan BLOB)")
if "differing" in sys.argv:
    with open("start.log", "a") as log:
        print("started after", time.process_time_ns(), "ns", file=log)
HTTPServer(("127.0.0.1", int(os.environ["PORT"])), Orders).serve_forever()
