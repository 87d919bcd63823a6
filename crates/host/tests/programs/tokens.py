"""Draws tokens. With the argument `serve`, it is a server that the modules do not know."""

import os
import random
import secrets
import shutil
import socket
import subprocess
import sys
import threading

NODE = """
const draw = `fs.writeSync(1, require("crypto").randomUUID() + " " + Math.random() + " ")`;
eval(draw);
new worker_threads.Worker(`const fs = require("fs"); ${draw}`, { eval: true });
"""


def draw():
    tokens = [secrets.token_hex(16), str(random.random())]
    for _ in range(2):
        thread = threading.Thread(target=lambda: tokens.append(secrets.token_hex(16)))
        thread.start()
        thread.join()
    return " ".join(tokens).encode()


def draw_in_fork():
    reader, writer = os.pipe()
    if not os.fork():
        os.write(writer, draw())
        os._exit(0)
    os.wait()
    return os.read(reader, 4096)


def draw_everywhere():
    scripts = [[sys.executable, __file__]]
    if shutil.which("node"):
        scripts.append(["node", "-e", NODE])
    return b" ".join([draw(), draw_in_fork(), *map(subprocess.check_output, scripts)])


def serve():
    at_start = draw_everywhere()
    server = socket.create_server(("127.0.0.1", int(os.environ["PORT"])))
    while True:
        with server.accept()[0] as client:
            asked = client.recv(1)
            if asked == b"c":
                subprocess.check_call(["find", os.environ["TMPDIR"], "-type", "f", "-delete"])
            if asked == b"r":
                client.sendall(subprocess.check_output([sys.executable, __file__]))
            elif asked:
                client.sendall(at_start + b" " + draw_everywhere())
                at_start = b""


if sys.argv[1:] == ["serve"]:
    serve()
print(draw().decode())
