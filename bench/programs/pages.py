"""A site with files, pages and uploads, for bench/interfaces.py. A path ends with its size."""

from __future__ import annotations

import functools
import os
import random
from http.server import BaseHTTPRequestHandler, HTTPServer


@functools.cache
def file(size: int) -> bytes:
    return random.Random(size).randbytes(size)


@functools.cache
def table(size: int) -> bytes:
    """Returns HTML that compresses about as well as a real table."""
    rows = (
        f'<tr class="row"><td><a href="/orders/{n}">Order {n * 7919 % 100003}</a></td></tr>\n'
        for n in range(size // 50)
    )
    return "".join(rows).encode()[:size]


class Site(BaseHTTPRequestHandler):
    wbufsize = 1 << 16
    disable_nagle_algorithm = True
    pages = 0

    def respond(self, kind: str, body: bytes) -> None:
        self.send_response(200)
        self.send_header("Content-Type", kind)
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)

    def do_POST(self) -> None:
        with open("upload", "wb") as upload:
            upload.write(self.rfile.read(int(self.headers["Content-Length"])))
        self.respond("text/plain", b"stored")

    def do_GET(self) -> None:
        folder, _, size = self.path.rpartition("/")
        if folder == "/pages":
            Site.pages += 1  # No page repeats.
            self.respond("text/html", b"<!-- %d -->" % Site.pages + table(int(size)))
        else:
            self.respond("application/pdf", file(int(size or 0)))

    def log_message(self, *_: object) -> None:
        pass


HTTPServer(("127.0.0.1", int(os.environ["PORT"])), Site).serve_forever()
