"""A service whose outbox holds whatever its clients put there."""

import json
import sys
import time
from http.server import BaseHTTPRequestHandler, HTTPServer

OUTBOX = "/.well-known/quorate/outbox"
calls, results = {}, {}


def poll():
    now, listed = time.time() * 1000, {}
    for name, (_, due) in calls.items():
        if due <= now:
            _, destination, call_id = name.split("/")
            listed.setdefault(destination, []).append(call_id)
    later = [due for _, due in calls.values() if due > now]
    return {"calls": listed, "wake": min(later, default=None)}


class Handler(BaseHTTPRequestHandler):
    def serve(self):
        body = self.rfile.read(int(self.headers.get("Content-Length", 0))).decode()
        name = self.path.removeprefix(OUTBOX).split("?")[0]
        if self.path == OUTBOX:
            self.answer(200, poll())
        elif self.command == "POST":
            calls[name] = (body, time.time() * 1000 + 1500)
            self.answer(201, None)
        elif not self.path.startswith(OUTBOX):
            self.answer(200, results)
        elif name not in calls:
            self.answer(404, None)
        elif self.command == "GET":
            self.answer(200, "tea", f"PUT {calls[name][0]}")
        else:
            del calls[name]
            results[name] = json.loads(body)
            self.answer(200, None)

    def answer(self, status, value, call=None):
        body = json.dumps(value).encode()
        self.send_response_only(status)
        self.send_header("Content-Length", str(len(body)))
        if call:
            self.send_header("Call", call)
        self.end_headers()
        self.wfile.write(body)

    do_GET = do_POST = do_PUT = serve


HTTPServer(("127.0.0.1", int(sys.argv[1])), Handler).serve_forever()
