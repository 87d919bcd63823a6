"""Has a delayed job, an expiring cache and a scheduler. Some routes show what can go wrong."""

import http.server
import os
import pathlib
import signal
import sys
import threading
import time

SAVED = pathlib.Path("saved")
SPINNING = threading.Event()
state = {"late": 0, "ticks": 0, "fills": 0, "until": 0.0, "last": 0}


def tick():
    while True:
        time.sleep(0.1)
        state["ticks"] += 1


def finish_job():
    sum(range(20_000))
    state.update(late=state["late"] + 1, last=time.time_ns() // 10**6)


def spin():
    while True:
        os.sched_yield()


def watch():
    while True:
        time.sleep(0.001)
        sum(range(1_000_000))


def handle(path):
    if path == "/later":
        threading.Timer(0.03, finish_job).start()
    elif path == "/sleep":
        time.sleep(0.01)
    elif path == "/cache" and state["until"] < time.monotonic():
        state.update(until=time.monotonic() + 0.25, fills=state["fills"] + 1)
    elif path.startswith("/save/"):
        threading.Timer(int(path[6:]), SAVED.write_text, [path]).start()
    elif path in ("/saved", "/stopped"):
        return pathlib.Path(path[1:]).read_text()
    elif path == "/crash":
        threading.Timer(2, os._exit, [3]).start()
    elif path == "/spin":
        SPINNING.set()
        threading.Thread(target=spin).start()
    elif path == "/poll":
        time.sleep(600)
    elif path == "/watch":
        watch()
    elif path == "/compute":
        time.sleep(0.001)
        spin()
    return "{late} {last} {ticks} {fills} ".format(**state) + str(time.time_ns() // 10**6)


class Handler(http.server.BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"
    timeout = 2
    disable_nagle_algorithm = True

    def do_GET(self):
        body = handle(self.path).encode()
        self.send_response(200)
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)

    def finish(self):
        # As on a busy machine, the connection closes some time after its timeout.
        if SPINNING.is_set():
            sum(range(20_000_000))
        super().finish()


def stop(*_):
    time.sleep(0.2)
    pathlib.Path("stopped").write_text(str(time.time_ns() // 10**6))
    os._exit(0)


signal.signal(signal.SIGTERM, stop)
threading.Thread(target=tick, daemon=True).start()
http.server.ThreadingHTTPServer(("127.0.0.1", int(sys.argv[1])), Handler).serve_forever()
