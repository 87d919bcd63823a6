"""Ends child processes in each way that a program can, and then lets one die as its argument says."""

import ctypes
import mmap
import os
import resource
import signal
import socket
import sys
import threading
import time

PR_SET_PDEATHSIG, PR_SET_NAME = 1, 15


def start(work=lambda: None):
    reader, writer = os.pipe()
    if (child := os.fork()) == 0:
        threading.Thread(target=time.sleep, args=[600]).start()
        work()
        os.write(writer, b"up")
        time.sleep(600)
    os.close(writer)
    os.read(reader, 2)
    return child, reader


def wait(child):
    assert os.waitstatus_to_exitcode(os.waitpid(child, 0)[1]) == -signal.SIGKILL


def start_group():
    os.setpgid(0, 0)
    start()


def start_dependent():
    start(lambda: ctypes.CDLL(None).prctl(PR_SET_PDEATHSIG, signal.SIGKILL))


def kill_own_group():
    start_group()
    os.kill(0, signal.SIGKILL)


def exceed_own_time():
    resource.setrlimit(resource.RLIMIT_CPU, (1, 1))
    while True:
        pass


def exceed_own_size():
    signal.signal(signal.SIGXFSZ, signal.SIG_DFL)
    resource.setrlimit(resource.RLIMIT_FSIZE, (1, 1))
    os.pwrite(os.open("large", os.O_CREAT | os.O_WRONLY), b"x", 1)


def touch_missing_page():
    with open("map", "w+b") as file:
        file.truncate(4096)
        pages = mmap.mmap(file.fileno(), 4096)
        file.truncate(0)
        pages[0] = 1


for work, kill in [
    (lambda: None, os.kill),
    (start_group, os.killpg),
    (start_dependent, os.kill),
    (kill_own_group, lambda *_: None),
    (lambda: signal.raise_signal(signal.SIGKILL), lambda *_: None),
]:
    child, pipe = start(work)
    kill(child, signal.SIGKILL)
    wait(child)
    # The pipe closes once the grandchild has ended too.
    assert os.read(pipe, 1) == b""

for work in [exceed_own_time, exceed_own_size]:
    assert os.WIFSIGNALED(os.waitpid(start(work)[0], 0)[1])

child, pipe = start(lambda: ctypes.CDLL(None).prctl(PR_SET_NAME, b"victim"))
server = socket.create_server(("127.0.0.1", int(sys.argv[1])))
if sys.argv[2] == "bus":
    start(touch_missing_page)
else:
    os.read(pipe, 1)
print("noticed", flush=True)
