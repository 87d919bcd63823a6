"""The clock and the streams of randomness of the current request.

One stream per request is not enough: if a request does several things concurrently, it is
unpredictable which draws first. So each thread, task and job gets its own stream (`fork`), which
is identified by its parent and by the order in which it was started.
"""

import collections
import hmac
import itertools
import os
import re
import sys
from contextvars import ContextVar
from time import monotonic, perf_counter_ns
from typing import Any, Callable, DefaultDict, Iterable, Iterator, Optional, Tuple, Union

LEASE_S = 30.0
"""How long a request's clock applies. After that the real clock applies, so a loop that waits for
a time ends, and work that the request left running continues."""

FIELD = re.compile("(?:HTTP_)?QUORATE[-_](SEED|TIME)", re.IGNORECASE)
"""Matches the headers as servers name them: `Quorate-Seed`, or `HTTP_QUORATE_SEED` in WSGI."""


class Lease:
    """The period in which one request's values apply. All of its streams share it."""

    def __init__(self, seconds: float) -> None:
        self.began_ns = perf_counter_ns()
        self.ends = monotonic() + seconds


class Stream:
    """One stream of agreed randomness, and the clock of the code that draws from it."""

    def __init__(self, time_ms: int, key: bytes, lease: Lease) -> None:
        self.time_ms = time_ms
        self.lease = lease
        self.ticks = 0
        """How far `time.perf_counter` has advanced."""
        self.generator: Any = None
        """The generator for `random.random()`. The module `randomness` creates it."""
        self._key = key
        # `next` of a count is atomic: two threads never get the same number.
        self._counts: DefaultDict[str, Iterator[int]] = collections.defaultdict(itertools.count)

    def _derive(self, use: str) -> bytes:
        return hmac.digest(self._key, f"{use} {next(self._counts[use])}".encode(), "sha256")

    def draw(self, size: int) -> bytes:
        """Returns the stream's next bytes."""
        return b"".join(self._derive("block") for _ in range(0, size, 32))[:size]

    def fork(self, name: str) -> "Stream":
        """Returns a stream for concurrent work.

        Forks are counted by name, so that threads which a pool starts at unpredictable times do
        not change the numbers of the work that the program starts.
        """
        stream = Stream(self.time_ms, self._derive(f"fork {name}"), self.lease)
        stream.ticks = self.ticks
        return stream


NONE = Stream(0, b"none", Lease(0))
"""Represents a request without the agreed headers. Its clock and its randomness are real."""

current: "ContextVar[Optional[Stream]]" = ContextVar("quorate_agreed", default=None)
"""The stream of the current request, or `None` outside of requests."""

_secret = b""
_start: Optional[Stream] = None


def agreed() -> Optional[Stream]:
    """Returns the stream to draw from, or `None` if real values apply."""
    stream = current.get() or _start
    return stream if stream and monotonic() < stream.lease.ends else None


def begin(secret: bytes) -> None:
    """Sets the shared secret, and makes this process draw agreed values until its first request."""
    global _secret, _start
    _secret = secret
    seed, time = os.environ.get("QUORATE_START_SEED"), os.environ.get("QUORATE_START_TIME", "")
    if seed and time.isdecimal():
        # Different programs must not draw the same values.
        key = hmac.digest(secret, f"start {seed} {_command()}".encode(), "sha256")
        _start = Stream(int(time), key, Lease(LEASE_S))


def _command() -> str:
    """Returns the command line without folders, ports and values, which vary between instances."""
    words = getattr(sys, "orig_argv", None)
    if words is None:  # Before Python 3.10.
        try:
            with open("/proc/self/cmdline", encoding="utf-8", errors="replace") as file:
                words = file.read().split("\0")
        except OSError:
            words = []
    names = [word.rsplit("/", 1)[-1] for word in words[1:]]
    return " ".join(name for name in names if re.fullmatch("[A-Za-z_.-]+", name))


def _end_start() -> None:
    """Ends the start-up stream. After the first request, only requests have agreed values."""
    global _start
    if _start:
        _start.lease.ends = 0.0
        _start = None
        # Otherwise a child process that a request starts would draw the same values each time.
        os.environ.pop("QUORATE_START_SEED", None)


def renew_start(name: str) -> Callable[[], None]:
    """Prepares the start-up stream of a process that is about to be forked, such as a worker.

    A server may replace a worker long after its start, and the worker imports the program again.
    """
    if not _start:
        return lambda: None
    forked = _start.fork(name)

    def renew() -> None:
        global _start
        _start = forked
        forked.lease = Lease(LEASE_S)

    return renew


Text = Union[str, bytes]


def of_fields(fields: Iterable[Tuple[Text, Text]]) -> Stream:
    """Returns the stream for a request with these headers."""
    found = {}
    for name, value in fields:
        match = FIELD.fullmatch(_text(name))
        if match:
            found[match[1].upper()] = _text(value)
    seed, time = found.get("SEED", ""), found.get("TIME", "")
    if not re.fullmatch("[0-9a-f]{64}", seed) or not re.fullmatch("[0-9]{1,14}", time):
        return NONE
    _end_start()
    key = hmac.digest(_secret, f"request {seed}".encode(), "sha256")
    return Stream(int(time), key, Lease(LEASE_S))


def _text(value: Text) -> str:
    return value.decode("latin-1") if isinstance(value, bytes) else value
