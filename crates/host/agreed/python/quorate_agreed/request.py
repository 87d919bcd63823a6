"""The request that is handled: its clock, and its streams of randomness.

One stream a request would not be enough. Where a request does several things at once, chance
decides which of them draws first. So each thread, task and job gets a stream of its own (`fork`),
named by who started it and in which order.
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
"""How long a request's clock holds. A loop that waits for a time ends then, and what a request
leaves running goes on with the real clock."""

FIELD = re.compile("(?:HTTP_)?QUORATE[-_](SEED|TIME)", re.IGNORECASE)
"""The fields as servers name them: `Quorate-Seed`, or `HTTP_QUORATE_SEED` in WSGI."""


class Lease:
    """How long the values of one request hold. All of its streams share it."""

    def __init__(self, seconds: float) -> None:
        self.began_ns = perf_counter_ns()
        self.ends = monotonic() + seconds


class Stream:
    """One stream of agreed randomness, and the clock of the code that draws from it."""

    def __init__(self, time_ms: int, key: bytes, lease: Lease) -> None:
        self.time_ms = time_ms
        self.lease = lease
        self.ticks = 0
        """How far `time.perf_counter` went."""
        self.generator: Any = None
        """What `random.random()` draws from; `randomness` makes it."""
        self._key = key
        # `next` of a count is atomic: two threads never get the same number.
        self._counts: DefaultDict[str, Iterator[int]] = collections.defaultdict(itertools.count)

    def _derive(self, use: str) -> bytes:
        return hmac.digest(self._key, f"{use} {next(self._counts[use])}".encode(), "sha256")

    def draw(self, size: int) -> bytes:
        """The stream's next bytes."""
        return b"".join(self._derive("block") for _ in range(0, size, 32))[:size]

    def fork(self, name: str) -> "Stream":
        """A stream for something that runs at the same time.

        Things are counted by name. Pools start threads when it suits them, and must not change
        the numbers of what the program itself starts.
        """
        stream = Stream(self.time_ms, self._derive(f"fork {name}"), self.lease)
        stream.ticks = self.ticks
        return stream


NONE = Stream(0, b"none", Lease(0))
"""Stands for a request without the fields: its clock and its randomness are real."""

current: "ContextVar[Optional[Stream]]" = ContextVar("quorate_agreed", default=None)
"""The stream of the request that this code works for; `None` outside of requests."""

_secret = b""
_start: Optional[Stream] = None


def agreed() -> Optional[Stream]:
    """The stream to draw from; `None` where values are real."""
    stream = current.get() or _start
    return stream if stream and monotonic() < stream.lease.ends else None


def begin(secret: bytes) -> None:
    """Has this process share a secret, and draw agreed values until its first request."""
    global _secret, _start
    _secret = secret
    seed, time = os.environ.get("QUORATE_START_SEED"), os.environ.get("QUORATE_START_TIME", "")
    if seed and time.isdecimal():
        # Programs that are started one after the other must not draw the same.
        key = hmac.digest(secret, f"start {seed} {_command()}".encode(), "sha256")
        _start = Stream(int(time), key, Lease(LEASE_S))


def _command() -> str:
    """What this process runs, without what differs between instances: folders, ports, values."""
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
    """The first request is there: from now on only requests have agreed values."""
    global _start
    if _start:
        _start.lease.ends = 0.0
        _start = None
        # A program that a request starts would draw the same each time.
        os.environ.pop("QUORATE_START_SEED", None)


def renew_start(name: str) -> Callable[[], None]:
    """Prepares the start of a process that this one is about to fork, such as a server's worker.

    A worker may be replaced long after the start, and imports the program once more.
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
    """The stream of a request with these fields."""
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
