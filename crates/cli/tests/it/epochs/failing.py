"""A service that prints all that it knows, and fails as its request or its control file says."""

import os
import signal
import sys
import time
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path

port, number, control, secret = sys.argv[1:]
print(sys.argv, os.environ["API_KEY"], flush=True)
while (mode := Path(control).read_text()) == "hold":
    time.sleep(0.05)
if mode == "exit":
    sys.exit(1)
if mode == "unsaved":
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(secret))
if mode == "deaf":
    time.sleep(600)


class Handler(BaseHTTPRequestHandler):
    def do_POST(self):
        body = self.rfile.read(int(self.headers["Content-Length"]))
        print(self.path, body, flush=True)
        failure = self.path.split("/")[1]
        if failure == "exit":
            os._exit(1)
        elif failure == "hang":
            time.sleep(600)
        elif failure == "garbage":
            self.wfile.write(body + b"\r\n\r\n")
        elif failure != "close":
            is_replay = Path(control).read_text() != "hold"
            is_odd = mode == "differ" or (failure == "differ" and number == "3" and not is_replay)
            self.send_response_only(200)
            self.end_headers()
            self.wfile.write(body * (2 if is_odd else 1))


server = ThreadingHTTPServer(("127.0.0.1", int(port)), Handler)
if mode != "unready":
    print("ready", secret, flush=True)
server.serve_forever()
