"""A service for tests. It counts the POSTs to each path, and returns the header `X-Colour`."""

import collections
import http.server
import os

counts = collections.Counter()


class Handler(http.server.BaseHTTPRequestHandler):
    def do_POST(self):
        self.rfile.read(int(self.headers.get("content-length", 0)))
        counts[self.path] += 1
        self.do_GET()

    def do_GET(self):
        # A path such as /307/a redirects to /a.
        status, _, rest = self.path[1:].partition("/")
        body = b"%d" % counts[self.path]
        self.send_response_only(int(status) if rest else 200)
        if rest:
            self.send_header("Location", f"/{rest}")
        self.send_header("X-Colour", self.headers.get("x-colour", "none"))
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)


http.server.HTTPServer(("127.0.0.1", int(os.environ["PORT"])), Handler).serve_forever()
