"""Records and echoes each request. `GET /executed` lists all of them."""

import json
import os
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

SHOWN = "range", "x-tenant", "cookie", "authorization", "if-match", "quorate-signer"
executed = []


class Echo(BaseHTTPRequestHandler):
    protocol_version, wbufsize = "HTTP/1.1", -1

    def do_GET(self):
        body = self.rfile.read(int(self.headers.get("content-length", 0))).decode()
        headers = {name: self.headers[name] for name in SHOWN if name in self.headers}
        preferences = [it for it in self.headers.get("prefer", "").split(", ") if "return=" in it]
        if preferences:
            headers["prefer"] = ", ".join(preferences)
        seen = {"method": self.command, "target": self.path, "body": body, "headers": headers}
        executed.append(seen)
        text = json.dumps(executed if self.path == "/executed" else seen).encode()
        self.send_response_only(200)
        self.send_header("content-length", len(text))
        self.end_headers()
        self.wfile.write(text)

    do_POST = do_PUT = do_GET


ThreadingHTTPServer(("127.0.0.1", int(os.environ["PORT"])), Echo).serve_forever()
