"""A service with random session tokens, which keeps its state in one file."""

import json
import secrets
import sys
from http.server import BaseHTTPRequestHandler, HTTPServer
from pathlib import Path

FILE = Path("state.json")
sessions = json.loads(FILE.read_text()) if FILE.exists() else {}


class Handler(BaseHTTPRequestHandler):
    def do_GET(self):
        self.respond(sessions.get(self.headers["Cookie"]))

    def do_POST(self):
        self.rfile.read(int(self.headers.get("Content-Length", 0)))
        if self.path == "/login":
            result = "session=" + secrets.token_hex(8)
            sessions[result] = 0
        else:
            sessions[self.headers["Cookie"]] += 1
            result = sessions[self.headers["Cookie"]]
        FILE.write_text(json.dumps(sessions))
        self.respond(result)

    def respond(self, value):
        body = str(value).encode()
        self.send_response(200)
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)


HTTPServer(("127.0.0.1", int(sys.argv[1])), Handler).serve_forever()
