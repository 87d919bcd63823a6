"""Starts a PostgreSQL in the working folder, and runs each request's body there as SQL."""

from __future__ import annotations

import os
import subprocess
import sys
from http.server import BaseHTTPRequestHandler, HTTPServer
from pathlib import Path

PROGRAMS = Path(sys.argv[1])
DATABASE_PORT = sys.argv[2]


def run(program: str, *arguments: str) -> bytes:
    return subprocess.run([PROGRAMS / program, *arguments], stdout=subprocess.PIPE, check=True).stdout


class Handler(BaseHTTPRequestHandler):
    def do_POST(self) -> None:
        statement = self.rfile.read(int(self.headers["Content-Length"])).decode()
        address = f"postgres://bench@127.0.0.1:{DATABASE_PORT}/postgres"
        rows = run("psql", "-XAt", address, "-c", statement)
        self.send_response(200)
        self.send_header("Content-Length", str(len(rows)))
        self.end_headers()
        self.wfile.write(rows)


if not Path("data").exists():
    run("initdb", "-D", "data", "-U", "bench", "-A", "trust", "-E", "UTF8", "--no-locale")
options = f"-h 127.0.0.1 -p {DATABASE_PORT} -k ''"
subprocess.run([PROGRAMS / "pg_ctl", "-D", "data", "-w", "-o", options, "start"], check=True)
HTTPServer(("127.0.0.1", int(os.environ["PORT"])), Handler).serve_forever()
