# What servers do with time. The argument names one habit; the exit code is 0 if it went as on Linux.
import queue
import signal
import socket
import subprocess
import sys
import threading
import time

now = time.monotonic


def times_out(work, *errors):
    try:
        work()
    except errors:
        return True


def took(least):
    return now() - began >= least - 1e-6


habit, began = sys.argv[1], now()
if habit == "sleep":
    time.sleep(0.05)
    ok = took(0.05)
elif habit == "timed-wait":
    ok = times_out(lambda: queue.Queue().get(timeout=0.05), queue.Empty) and took(0.05)
elif habit == "wait-for-rest":
    while (rest := began + 0.05 - now()) >= 0:
        threading.Event().wait(rest)
    ok = True
elif habit == "read-timeout":
    one, other = socket.socketpair()
    one.settimeout(0.05)
    ok = times_out(lambda: one.recv(1), TimeoutError) and took(0.05)
elif habit == "write-timeout":
    one, other = socket.socketpair()
    one.settimeout(0.05)
    ok = times_out(lambda: one.sendall(bytes(1 << 23)), TimeoutError)
elif habit == "periodic":
    turns = []
    signal.signal(signal.SIGALRM, lambda *_: turns.append(1))
    signal.setitimer(signal.ITIMER_REAL, 0.02, 0.02)
    while len(turns) < 5:
        signal.pause()
    signal.setitimer(signal.ITIMER_REAL, 0)
    ok = took(0.1)
elif habit == "retry":
    while now() < began + 0.1:
        time.sleep(0.01)
    ok = True
elif habit == "child":
    ok = times_out(
        lambda: subprocess.run(["sleep", "9"], timeout=0.05, check=False), subprocess.TimeoutExpired
    ) and not subprocess.call(["sleep", "0.05"])
elif habit == "short-sleeps":
    [time.sleep(0.0005) for _ in range(20)]
    ok = took(0.01)
elif habit == "duration":
    sum(range(200_000))
    ok = 200_000 / (now() - began) > 0
elif habit == "spin":
    while now() < began + 0.002:
        pass
    ok = True
elif habit == "next-millisecond":
    for _ in range(20):
        last = time.time_ns() // 10**6
        while time.time_ns() // 10**6 == last:
            pass
    ok = True
elif habit == "yield-until":
    import asyncio

    async def poll():
        timer = asyncio.ensure_future(asyncio.sleep(0.02))
        while not timer.done():
            await asyncio.sleep(0)

    asyncio.run(poll())
    ok = True
elif habit == "watchdog":
    stop = threading.Event()
    threading.Timer(0.05, stop.set).start()
    while not stop.is_set():
        pass
    ok = True
print(habit, ok, now() - began)
sys.exit(not ok)
