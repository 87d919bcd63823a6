"""python3 kv.py PORT [FOLDER]: an in-memory key-value store that uses only the standard library.

It responds like the built-in service `kv`, knows nothing about quorums, and loses its state when it
is killed.

While FOLDER/misbehaviour contains `NAME SEED`, half of the clients' requests get a wrong response
or none, and each appends its variant to FOLDER/record. The state itself stays correct: otherwise a
later wrong response could not be distinguished from a fault of the replica.
"""

import io
import json
import os
import random
import re
import socket
import struct
import sys
import threading
import time
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

# The variants of each misbehaviour, which are used in turn.
VARIANTS = {
    "random": ("random body", "random status", "random value"),
    "stale": ("stale",),
    "slow": ("slow near", "slow over"),
    "hang": ("hang before", "hang after"),
    "garbage": ("garbage words", "garbage half-head", "garbage half-body"),
    "die": ("die before", "die after", "die half-way"),
}

# Just under and just over an instance's timeout of two seconds.
DELAYS = {"slow near": 1.5, "slow over": 2.5}

# The exit code of an instance that died on purpose.
DIED = 86

values = {}
lock = threading.Lock()


class Misbehaviour:
    """This instance's current misbehaviour, as its control file specifies."""

    def __init__(self, folder):
        self.folder, self.text, self.old = folder, "", {}

    def read(self):
        try:
            with open(f"{self.folder}/misbehaviour") as file:
                return file.read()
        except FileNotFoundError:
            return ""

    def is_over(self):
        return self.read() != self.text

    def draw(self):
        """Return the variant for the current request, or None for correct behaviour."""
        if self.folder is None:
            return None
        if self.is_over():
            self.text, self.old = self.read(), dict(values)
            self.random = random.Random(self.text)
        if not self.text:
            return None
        variants = VARIANTS[self.text.split()[0]]
        if len(variants) > 1 and self.random.random() < 0.5:
            return None
        return variants[self.recorded() % len(variants)]

    def record(self, variant):
        with open(f"{self.folder}/record", "a") as file:
            file.write(variant + "\n")

    def recorded(self):
        """Return how many variants were recorded, including by earlier processes."""
        try:
            with open(f"{self.folder}/record") as file:
                return len(file.readlines())
        except FileNotFoundError:
            return 0

    def invent(self, variant, correct):
        status, text = response = correct
        while response == correct:
            number = self.random.randrange(1, 1 << 20)
            if variant == "random status":
                response = self.random.choice((200, 201, 404, 409, 500, 502)), text
            elif variant == "random value":
                response = 200, f"{number:<1024}"
            else:
                response = (200 if status == 204 else status), f"wrong response {number}"
        return response


def internal(method, path, body):
    if (method, path) == ("POST", "/internal/reset"):
        values.clear()
    elif (method, path) == ("PUT", "/internal/state"):
        values.clear()
        values.update(json.loads(body))
    elif (method, path) == ("GET", "/internal/state"):
        return 200, json.dumps(values, sort_keys=True)
    else:
        return 404, ""
    return 200, ""


def execute(values, method, path, body):
    if path.startswith("/internal/"):
        return internal(method, path, body)
    match = re.fullmatch(r"/kv/([^/]+)(/cas)?", path)
    if not match:
        return 404, ""
    key, stored = match[1], values.get(match[1])
    if match[2]:
        request = json.loads(body)
        if request["expect"] != stored:
            return 409, json.dumps({"actual": stored})
        values[key] = request["set"]
        return 200, ""
    if method == "PUT":
        values[key] = body
        return (201 if stored is None else 204), ""
    if stored is None:
        return 404, ""
    if method == "DELETE":
        del values[key]
        return 204, ""
    return 200, stored


class Handler(BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"
    disable_nagle_algorithm = True

    def serve(self):
        body = self.rfile.read(int(self.headers.get("Content-Length", 0))).decode()
        request = self.command, self.path, body
        with lock:
            # The replica's own requests have no index, and are always handled correctly.
            variant = misbehaviour.draw() if "Quorate-Index" in self.headers else None
            response = None
            if variant not in ("hang before", "die before"):
                response = correct = execute(values, *request)
            if variant == "stale":
                response = execute(dict(misbehaviour.old), *request)
                variant = None if response == correct else variant
            elif variant in VARIANTS["random"]:
                response = misbehaviour.invent(variant, correct)
            if variant is not None:
                misbehaviour.record(variant)
        time.sleep(DELAYS.get(variant, 0))
        if variant in VARIANTS["hang"]:
            while not misbehaviour.is_over():
                time.sleep(0.05)
            self.close_connection = True
        elif variant in ("die before", "die after"):
            os._exit(DIED)
        elif variant == "die half-way":
            whole = self.message(*response)
            self.wfile.write(whole[: len(whole) // 2])
            os._exit(DIED)
        elif variant == "garbage words":
            self.wfile.write(b"What was it that you wanted?\r\n\r\n")
            self.close_connection = True
        elif variant == "garbage half-head":
            self.reset(self.message(*response)[:20])
        elif variant == "garbage half-body":
            self.reset(self.message(200, response[1] + 100 * ".")[:-50])
        else:
            self.wfile.write(self.message(*response))

    def message(self, status, text):
        text, wire = text.encode(), self.wfile
        self.wfile = io.BytesIO()
        self.send_response(status)
        self.send_header("Content-Type", "text/plain")
        if status != 204:
            self.send_header("Content-Length", str(len(text)))
        self.end_headers()
        whole, self.wfile = self.wfile.getvalue() + text, wire
        return whole

    def reset(self, half):
        self.wfile.write(half)
        # Close immediately, and discard unsent data.
        self.connection.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
        os.close(self.connection.detach())
        self.close_connection = True

    do_GET = do_PUT = do_POST = do_DELETE = serve

    def log_message(self, *_):
        pass


misbehaviour = Misbehaviour(sys.argv[2] if len(sys.argv) > 2 else None)
ThreadingHTTPServer(("127.0.0.1", int(sys.argv[1])), Handler).serve_forever()
