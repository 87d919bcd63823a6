"""Replaces the clock in `time` and `datetime`. `time.monotonic`, which timers use, stays real."""

import time
from time import perf_counter_ns
from typing import Any, Callable, Optional

from .replace import Function, replace, when_imported
from .request import agreed

TICKS_PER_S = 1 << 20
"""The resolution of `time.perf_counter`. Sums of powers of two are exact, so its differences are
the same in all instances, whatever its starting value."""

COUNTER_AGREED_NS = 5_000_000_000
"""How long a request has an agreed `time.perf_counter`. Some programs limit their work by it."""


def install() -> None:
    """Replaces the functions."""
    replace(time, "time", lambda real: _now(real, 1000))
    replace(time, "time_ns", lambda real: _now(real, None))
    replace(time, "clock_gettime", lambda real, clock: _now_of(real, clock, 1000))
    replace(time, "clock_gettime_ns", lambda real, clock: _now_of(real, clock, None))
    for name in ("gmtime", "localtime", "ctime"):
        replace(time, name, _at_now)
    replace(time, "asctime", _of_local_now)
    replace(time, "strftime", lambda real, form, *at: _of_local_now(lambda t: real(form, t), *at))
    replace(time, "sleep", _sleep)
    replace(time, "perf_counter", lambda real: _count(real, _of_ticks))
    replace(time, "perf_counter_ns", lambda real: _count(real, _ns_of_ticks))
    when_imported("datetime", _change_datetime)
    when_imported("asyncio.tasks", _change_asyncio_sleep)


def _now(real: Callable[[], Any], per_second: Optional[int]) -> Any:
    stream = agreed()
    if not stream:
        return real()
    return stream.time_ms / per_second if per_second else stream.time_ms * 1_000_000


def _now_of(real: Function, clock: int, per_second: Optional[int]) -> Any:
    if clock != time.CLOCK_REALTIME:
        return real(clock)
    return _now(lambda: real(clock), per_second)


def _at_now(real: Function, at: Optional[float] = None) -> Any:
    return real(time.time() if at is None else at)


def _of_local_now(real: Function, at: Any = None) -> Any:
    return real(time.localtime() if at is None else at)


def _sleep(real: Function, seconds: float) -> None:
    """Also advances the clock, or `while time.time() < end: time.sleep(1)` would never end."""
    real(seconds)
    _advance(seconds)


def _advance(seconds: float) -> None:
    stream = agreed()
    if stream:
        stream.time_ms += round(seconds * 1000)
        stream.ticks += round(seconds * TICKS_PER_S)


def _count(real: Function, of_ticks: Callable[[int, int], Any]) -> Any:
    """Programs show a request's duration in responses, so this counter advances by one tick."""
    stream = agreed()
    if not stream or perf_counter_ns() - stream.lease.began_ns > COUNTER_AGREED_NS:
        return real()
    stream.ticks += 1
    return of_ticks(stream.lease.began_ns, stream.ticks)


def _of_ticks(began_ns: int, ticks: int) -> float:
    return (began_ns * TICKS_PER_S // 1_000_000_000 + ticks) / TICKS_PER_S


def _ns_of_ticks(began_ns: int, ticks: int) -> int:
    return began_ns + ticks * 1_000_000_000 // TICKS_PER_S


def _change_asyncio_sleep(tasks: Any) -> None:
    real = tasks.sleep

    async def sleep(delay: float, *args: Any, **named: Any) -> Any:
        result = await real(delay, *args, **named)
        _advance(delay)
        return result

    sleep.__doc__ = real.__doc__
    tasks.sleep = sleep


def _change_datetime(module: Any) -> None:
    """Replaces `now` and `utcnow` inside the class. `today` already calls `time.time`.

    Replacing the class would break pickle, the adapters of sqlite3, and C extensions. The class is
    written in C and refuses changes, so this edits its dictionary directly, and then invalidates
    Python's attribute cache.
    """
    import ctypes
    import gc

    datetime, utc = module.datetime, module.timezone.utc
    real_now = datetime.__dict__["now"]

    def now(cls: Any, tz: Any = None) -> Any:
        """Returns new datetime object representing current time local to tz."""
        stream = agreed()
        if not stream:
            return real_now.__get__(None, cls)(tz)
        return cls.fromtimestamp(stream.time_ms / 1000, tz)

    def utcnow(cls: Any) -> Any:
        """Return a new datetime representing UTC day and time."""
        return cls.now(utc).replace(tzinfo=None)

    members = gc.get_referents(datetime.__dict__)[0]
    members.update(now=classmethod(now), utcnow=classmethod(utcnow))
    ctypes.pythonapi.PyType_Modified(ctypes.py_object(datetime))
