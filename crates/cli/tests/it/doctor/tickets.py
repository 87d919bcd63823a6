"""Signs an upload's ticket with a secret, which it keeps only if KEEPS is set."""

import os
import signal
import sys
from http.server import BaseHTTPRequestHandler, HTTPServer
from pathlib import Path

kept, rows = Path("secret"), Path("rows")
secret = kept.read_text() if kept.exists() else os.urandom(8).hex()
if os.environ["KEEPS"]:
    kept.write_text(secret)
else:
    print("no SHOP_SECRET is set", flush=True)
rows.touch()


class Handler(BaseHTTPRequestHandler):
    def reply(self, status, text):
        self.send_response(status)
        self.send_header("Content-Length", len(text))
        self.end_headers()
        self.wfile.write(text.encode())

    def do_GET(self):
        self.reply(200, f"{self.headers['Host']} has {rows.read_text()}")

    def do_POST(self):
        body = self.rfile.read(int(self.headers["Content-Length"])).decode()
        if self.path == "/uploads":
            self.reply(200, f"/uploads/{secret}")
        elif self.path == f"/uploads/{secret}":
            rows.write_text(body)
            self.reply(200, "stored")
        else:
            self.reply(404, "unknown ticket")


signal.signal(signal.SIGTERM, lambda *_: sys.exit())
HTTPServer(("127.0.0.1", int(os.environ["PORT"])), Handler).serve_forever()
