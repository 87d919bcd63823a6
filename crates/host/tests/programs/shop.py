"""Counts requests in a file, and shows the values with which it started."""

import os
import random
import sys
from http.server import BaseHTTPRequestHandler, HTTPServer
from pathlib import Path

PORT, VERSION, SEED, TIME = sys.argv[1:]
TOKEN = random.getrandbits(64)
COUNT = Path("count")


class Shop(BaseHTTPRequestHandler):
    def do_POST(self) -> None:
        count = int(COUNT.read_text()) + 1 if COUNT.exists() else 1
        COUNT.write_text(str(count))
        body = f"{VERSION} #{count} from {SEED} at {TIME} with {TOKEN}".encode()
        self.send_response(200)
        self.send_header("Content-Type", "text/plain")
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)
        if self.path == "/last":
            os._exit(0)


HTTPServer(("127.0.0.1", int(PORT)), Shop).serve_forever()
