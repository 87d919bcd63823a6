"""A program with the mechanism `timers` gets this file as `clock.py`. The tracer has its clocks.

They stand still during a request, but programs divide by a difference of `time.perf_counter`. So
that one gains a tick with each read.
"""

import time

from .replace import replace
from .request import agreed

TICKS_PER_S = 1 << 20


def install() -> None:
    """Replaces the functions."""
    replace(time, "perf_counter", lambda real: real() + _tick() / TICKS_PER_S)
    replace(time, "perf_counter_ns", lambda real: real() + _tick() * 10**9 // TICKS_PER_S)


def _tick() -> int:
    stream = agreed()
    if not stream:
        return 0
    stream.ticks += 1
    return stream.ticks
