"""Keeps one note, and saves it only from a timer."""

import os
import pathlib
import threading
from http.server import BaseHTTPRequestHandler, HTTPServer

FILE = pathlib.Path("note")
notes = [FILE.read_bytes() if FILE.exists() else b""]


class Handler(BaseHTTPRequestHandler):
    def do_GET(self):
        self.send_response(200)
        self.end_headers()
        self.wfile.write(notes[-1])

    def do_POST(self):
        notes.append(self.rfile.read(int(self.headers["Content-Length"])))
        threading.Timer(4, FILE.write_bytes, notes[-1:]).start()
        self.do_GET()


HTTPServer(("127.0.0.1", int(os.environ["PORT"])), Handler).serve_forever()
