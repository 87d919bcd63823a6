"""Has one route for each thing that the doctor must notice."""

import os
import socket
import threading
import time
from http.server import BaseHTTPRequestHandler, HTTPServer

began, issued = time.monotonic(), []
# Short sleeps leave the agreed clock alone, and keep this loop's length apart from the load.
for _ in range(int(os.environ.get("LOADING", "0"))):
    time.sleep(0.02)
was_slow = time.monotonic() - began > 6
indexed = [0]


def index():
    for _ in range(2_000_000):
        indexed[0] += 1


ROUTES = {
    "/index": lambda: threading.Thread(target=index).start(),
    "/indexed": lambda: indexed[0],
    "/issue": lambda: issued.append(time.monotonic()),
    "/expired": lambda: time.monotonic() - issued[-1] > 4,
    "/was-slow": lambda: was_slow,
    "/ready": lambda: time.monotonic() - began > 1,
    "/page": lambda: f"report(cputime={time.process_time_ns()})",
    "/load": time.process_time_ns,
    "/listen": lambda: socket.create_server(("127.0.0.1", 6400)).close(),
    "/call": lambda: socket.socket().connect_ex(("127.0.0.1", int(os.environ["OTHER"]))),
}


class Handler(BaseHTTPRequestHandler):
    def do_POST(self):
        self.send_response(200)
        if self.path == "/page":
            self.send_header("X-RateLimit-Limit", time.process_time_ns())
        self.end_headers()
        self.wfile.write(str(ROUTES[self.path]()).encode())


HTTPServer(("127.0.0.1", int(os.environ["PORT"])), Handler).serve_forever()
