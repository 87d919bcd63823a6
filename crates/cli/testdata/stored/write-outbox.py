#!/usr/bin/env python3
"""Has a release write a development cluster whose outbox has waiting calls.

    write-outbox.py QUORATE FOLDER

The receiver answers the call `settled` until it has a result, the call `observed` only once, and
the call `waiting` never. Then the cluster stops, and FOLDER gets `cluster.tar.xz`.
"""

from __future__ import annotations

import json
import shutil
import subprocess
import sys
import tempfile
import threading
import time
from collections import Counter
from http.server import BaseHTTPRequestHandler, HTTPServer
from pathlib import Path

PORT, RECEIVER_PORT = 18_680, 18_590
CALLS = {"settled": "bank", "observed": "bank", "waiting": "mail"}
attempts: Counter[str] = Counter()


class Receiver(BaseHTTPRequestHandler):
    def do_PUT(self) -> None:
        self.rfile.read(int(self.headers["Content-Length"]))
        name = self.path.removeprefix("/")
        attempts[name] += 1
        is_answered = name == "settled" or (name == "observed" and attempts[name] == 1)
        self.send_response_only(200 if is_answered else 503)
        self.send_header("Content-Length", "0")
        self.end_headers()


def main(quorate: Path, folder: Path, work: Path) -> None:
    def curl(path: str, *options: str) -> str:
        command = [str(quorate), "curl", "--policy", "cluster/policy.txt", *options]
        return subprocess.check_output([*command, f"http://127.0.0.1:{PORT}{path}"], cwd=work, text=True)

    receiver = HTTPServer(("127.0.0.1", RECEIVER_PORT), Receiver)
    threading.Thread(target=receiver.serve_forever, daemon=True).start()
    (work / "app").mkdir()
    shutil.copy(Path(__file__).parent.parent / "outbox.py", work / "app/app.py")
    url, environment = f"http://127.0.0.1:{RECEIVER_PORT}", {"HOME": str(work)}
    init = [str(quorate), "init", "--dir", "cluster", "--port", str(PORT), "--files", "app"]
    init += ["--run", "python3 app.py {port}", "--checkpoint-entries", "0", "--outbox"]
    init += ["--destination", "bank", url, "confirmed", "--destination", "mail", url, "single"]
    subprocess.run(init, cwd=work, env=environment, check=True)
    start = [str(quorate), "--output", "json", "dev", "--dir", "cluster"]
    with subprocess.Popen(start, cwd=work, env=environment, stdout=subprocess.PIPE) as dev:
        assert dev.stdout and json.loads(dev.stdout.readline())["event"] == "ready"
        for name, destination in CALLS.items():
            curl(f"/{destination}/{name:0<32}", "-d", f"/{name}")
        while attempts["observed"] < 3 or attempts["waiting"] < 2 or curl("/results") == "{}":
            time.sleep(1)
        dev.terminate()
    folder.mkdir(exist_ok=True)
    archive = ["tar", "--exclude=*.log", "-cJf", str(folder / "cluster.tar.xz"), "cluster"]
    subprocess.run(archive, cwd=work, check=True)


with tempfile.TemporaryDirectory() as temporary:
    main(Path(sys.argv[1]).resolve(), Path(sys.argv[2]).resolve(), Path(temporary))
