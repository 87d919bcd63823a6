"""A program that is unaware of Quorate. Its responses show the clock and many random values.

Runs by itself with the standard library's server; `wsgi` and `asgi` are for other servers.
"""

import asyncio
import datetime
import json
import os
import random
import secrets
import sqlite3
import sys
import threading
import time
import uuid
from concurrent.futures import ThreadPoolExecutor
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

DRAWN_AT_START = [secrets.token_hex(), str(uuid.uuid4()), random.random(), time.time()]
POOL = ThreadPoolExecutor(3)
DONE_LATER = []


def sleep_unevenly():
    """Sleeps for a different time in each instance, so that the order of wake-ups varies."""
    time.sleep(os.getpid() * time.perf_counter_ns() % 7 / 1000)


def delayed_id(_=None):
    sleep_unevenly()
    return str(uuid.uuid4())


def elapsed():
    """Measures a duration, as many programs do for their responses."""
    began, began_ns = time.perf_counter(), time.perf_counter_ns()
    sorted(range(10_000))
    return [time.perf_counter() - began, time.perf_counter_ns() - began_ns]


def values():
    connection = sqlite3.connect(":memory:")
    connection.execute(
        "CREATE TABLE t (i, at DEFAULT CURRENT_TIMESTAMP, code DEFAULT (hex(randomblob(4))))"
    )
    connection.execute("INSERT INTO t (i) VALUES (random())")
    drawn = {
        "time": time.time(),
        "took": elapsed(),
        "now": str(datetime.datetime.now()),
        "utc": datetime.datetime.now(datetime.timezone.utc).isoformat(),
        "today": str(datetime.date.today()),
        "local": time.strftime("%c"),
        "random": [random.random(), random.randrange(1000), random.Random().random()],
        "shuffled": random.sample(range(9), 9),
        "uuid": [str(uuid.uuid1()), str(uuid.uuid4())],
        "secrets": [secrets.token_urlsafe(), secrets.randbelow(1000), os.urandom(3).hex()],
        "sqlite": connection.execute("SELECT *, strftime('%s', 'now') FROM t").fetchone(),
    }
    connection.close()
    return drawn


def threads():
    found = {}

    def work(name):
        found[name] = delayed_id()

    started = [threading.Thread(target=work, args=(name,)) for name in range(5)]
    for thread in started:
        thread.start()
    for thread in started:
        thread.join()
    return [sorted(found.items()), list(POOL.map(delayed_id, range(9)))]


def written():
    """Returns when the previous request wrote a file, as servers do in `Last-Modified`."""
    before = os.stat("written").st_mtime_ns if os.path.exists("written") else None
    with open("written", "w") as file:
        file.write("again")
    return before


async def gathered():
    async def work():
        await asyncio.sleep(os.getpid() * time.perf_counter_ns() % 7 / 1000)
        return str(uuid.uuid4()), await asyncio.get_running_loop().run_in_executor(None, delayed_id)

    return await asyncio.gather(*(work() for _ in range(9)))


def answer(path):
    if path == "/start":
        return DRAWN_AT_START
    if path == "/threads":
        return threads()
    if path == "/written":
        return written()
    if path == "/gather":
        return asyncio.run(gathered())
    return values()


def wsgi(environ, start_response):
    body = json.dumps(answer(environ["PATH_INFO"])).encode()
    start_response("200 OK", [("Content-Length", str(len(body)))])
    return [body]


async def asgi(scope, receive, send):
    if scope["type"] != "http":
        while (await receive())["type"] != "lifespan.shutdown":
            await send({"type": "lifespan.startup.complete"})
        return await send({"type": "lifespan.shutdown.complete"})
    path = scope["path"]
    body = json.dumps(await gathered() if path == "/gather" else answer(path)).encode()
    if path == "/later":
        body = json.dumps(DONE_LATER).encode()
    length = (b"content-length", str(len(body)).encode())
    await send({"type": "http.response.start", "status": 200, "headers": [length]})
    await send({"type": "http.response.body", "body": body})
    if path == "/later":  # As background tasks do.
        DONE_LATER.append(await asyncio.get_running_loop().run_in_executor(None, delayed_id))


class Handler(BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"

    def do_GET(self):
        body = json.dumps(answer(self.path)).encode()
        self.send_response(200)
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)

    def log_message(self, *_):
        pass


if __name__ == "__main__":
    ThreadingHTTPServer(("127.0.0.1", int(sys.argv[1])), Handler).serve_forever()
