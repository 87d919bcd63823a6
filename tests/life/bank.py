"""The receiver of the shop's outside calls."""

from __future__ import annotations

import json
import threading
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

from commands import HOST


class Bank:
    def __init__(self, port: int) -> None:
        self.port = port
        self.destination = ["--destination", "bank", f"http://{HOST}:{port}", "confirmed"]
        self.keys_by_order: dict[str, set[str]] = {}

    def start(self) -> None:
        keys_by_order = self.keys_by_order

        class Handler(BaseHTTPRequestHandler):
            def do_POST(self) -> None:
                order = json.loads(self.rfile.read(int(self.headers["Content-Length"])))
                keys_by_order.setdefault(order, set()).add(self.headers["Idempotency-Key"])
                self.wfile.write(b"HTTP/1.0 201 Created\r\nContent-Length: 0\r\n\r\n")

        server = ThreadingHTTPServer((HOST, self.port), Handler)
        threading.Thread(target=server.serve_forever, daemon=True).start()
