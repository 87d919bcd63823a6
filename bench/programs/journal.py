"""Appends each write to a file, and prints a line for it, for bench/operations.py.

With an argument, a timer also prints the program's time, with that period in seconds.
"""

from __future__ import annotations

import os
import sys
import threading
import time
from http.server import BaseHTTPRequestHandler, HTTPServer


class Journal(BaseHTTPRequestHandler):
    wbufsize = 1 << 16

    def do_GET(self) -> None:
        self.send_response(204)
        self.end_headers()

    def do_POST(self) -> None:
        body = self.rfile.read(int(self.headers["Content-Length"]))
        with open("journal", "ab") as journal:
            journal.write(body)
        print(self.path, body.decode(), flush=True)
        self.do_GET()

    def log_message(self, *_: object) -> None:
        pass


def run_jobs(period_seconds: float) -> None:
    while True:
        time.sleep(period_seconds)
        print("job", time.time(), flush=True)


if sys.argv[1:]:
    threading.Thread(target=run_jobs, args=[float(sys.argv[1])], daemon=True).start()
HTTPServer(("127.0.0.1", int(os.environ["PORT"])), Journal).serve_forever()
