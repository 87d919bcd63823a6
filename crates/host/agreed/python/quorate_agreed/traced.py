"""Covers process pools, `uuid6` and the order of `uuid7`, which the tracer cannot fix.

It is loaded only if `QUORATE_TRACED` is 1, so that logs of untraced programs replay unchanged.
"""

import functools
import itertools
from typing import Any, Iterable, Iterator, Optional
from weakref import WeakKeyDictionary

from .replace import Function, replace, when_imported, wrap_when_imported
from .request import NONE, Stream, agreed, current

UUID_EPOCH_TICKS = 0x01B21DD213814000
"""The Unix epoch on the clock of `uuid6`, which counts units of 100 ns since 1582."""

_uuid_counters: "WeakKeyDictionary[Stream, Iterator[int]]" = WeakKeyDictionary()


def install() -> None:
    """Replaces the functions."""
    when_imported("uuid", _change_uuid)
    wrap_when_imported("concurrent.futures.process", {"ProcessPoolExecutor.submit": _submit})
    wrap_when_imported(
        "multiprocessing.pool",
        {
            "Pool.apply_async": _apply,
            "Pool.map": _map,
            "Pool.map_async": _map,
            "Pool.imap": _map,
            "Pool.imap_unordered": _map,
            "Pool.starmap": _starmap,
            "Pool.starmap_async": _starmap,
        },
    )


def _change_uuid(module: Any) -> None:
    """Replaces the UUIDs of Python 3.14. Those of one stream sort in the order of creation."""

    def build(version: int, high_60_bits: int, low_62_bits: int) -> Any:
        high = high_60_bits >> 12 << 16 | version << 12 | high_60_bits & 0xFFF
        return module.UUID(int=high << 64 | 0b10 << 62 | low_62_bits)

    def uuid6(real: Function, node: Optional[int] = None, clock_seq: Optional[int] = None) -> Any:
        stream = agreed()
        if not stream:
            return real(node, clock_seq)
        if node is None:
            node = _draw_bits(stream, 48) | 1 << 40  # The bit marks this as not a real MAC address.
        if clock_seq is None:
            clock_seq = _draw_bits(stream, 14)
        ticks = UUID_EPOCH_TICKS + stream.time_ms * 10_000 + _count_uuid(stream)
        return build(6, ticks, (clock_seq & 0x3FFF) << 48 | node & 0xFFFF_FFFF_FFFF)

    def uuid7(real: Function) -> Any:
        stream = agreed()
        if not stream:
            return real()
        # The counter has 12 bits, and overflows into the time (RFC 9562, 6.2).
        return build(7, (stream.time_ms << 12) + _count_uuid(stream), _draw_bits(stream, 62))

    replace(module, "uuid6", uuid6)
    replace(module, "uuid7", uuid7)


def _count_uuid(stream: Stream) -> int:
    return next(_uuid_counters.setdefault(stream, itertools.count()))


def _draw_bits(stream: Stream, bits: int) -> int:
    return int.from_bytes(stream.draw(8), "big") >> (64 - bits)


def _call_with(stream: Stream, function: Function, /, *args: Any, **named: Any) -> Any:
    token = current.set(stream)
    try:
        return function(*args, **named)
    finally:
        current.reset(token)


def _job(parent: Optional[Stream], function: Function, *args: Any) -> Function:
    """Gives a call its own stream, since any worker may take it. The result can be pickled."""
    stream = parent.fork("pool job") if parent else NONE
    return functools.partial(_call_with, stream, function, *args)


def _run(job: Function) -> Any:
    return job()


def _submit(real: Function) -> Function:
    @functools.wraps(real)
    def submit(self: Any, fn: Function, /, *args: Any, **named: Any) -> Any:
        # The pool starts workers at unpredictable times, which must not draw from the stream.
        return _call_with(NONE, real, self, _job(agreed(), fn), *args, **named)

    return submit


def _apply(real: Function) -> Function:
    @functools.wraps(real)
    def apply(self: Any, func: Function, *args: Any, **named: Any) -> Any:
        return real(self, _job(agreed(), func), *args, **named)

    return apply


def _jobs(function: Function, calls: Iterable[Iterable[Any]]) -> Iterator[Function]:
    """Returns a job per item, because the size of chunks depends on the number of processors."""
    stream = agreed()
    # Another thread may iterate, so the jobs need a parent of their own.
    parent = stream.fork("pool map") if stream else None
    return (_job(parent, function, *args) for args in calls)


def _map(real: Function) -> Function:
    @functools.wraps(real)
    def map_jobs(self: Any, func: Function, iterable: Any, *args: Any, **named: Any) -> Any:
        return real(self, _run, _jobs(func, zip(iterable)), *args, **named)

    return map_jobs


def _starmap(real: Function) -> Function:
    @functools.wraps(real)
    def starmap(self: Any, func: Function, iterable: Any, *args: Any, **named: Any) -> Any:
        return real(self, _run, zip(_jobs(func, iterable)), *args, **named)

    return starmap
