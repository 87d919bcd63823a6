"""Replaces `os.urandom`, and the randomness of `random`, `secrets` and `uuid`."""

import functools
import os
from typing import Any, Optional

from .replace import Function, replace, when_imported
from .request import Stream, agreed


def install() -> None:
    """Replaces the functions."""
    for name in ("urandom", "getrandom"):
        replace(os, name, _draw)
    when_imported("random", _change_random)
    when_imported("uuid", _change_uuid)


def _draw(real: Function, size: int, *flags: int) -> Any:
    stream = agreed()
    # The real function refuses an invalid size.
    is_size = isinstance(size, int) and size >= 0
    return stream.draw(size) if stream and is_size else real(size, *flags)


def _change_random(module: Any) -> None:
    # `SystemRandom` calls this function, and all of `secrets` uses `SystemRandom`.
    module._urandom = os.urandom
    shared = module._inst

    def generator() -> Any:
        """Returns the generator behind `random.random()` and its siblings: one per stream."""
        stream = agreed()
        if not stream:
            return shared
        if stream.generator is None:
            stream.generator = module.Random(_seed_of_generator(stream))
        return stream.generator

    def drawing(name: str) -> Function:
        return lambda real, *args, **named: getattr(generator(), name)(*args, **named)

    for name, function in list(vars(module).items()):
        if getattr(function, "__self__", None) is shared:
            replace(module, name, drawing(name))

    real_seed = module.Random.seed

    @functools.wraps(real_seed)
    def seed(self: Any, a: Any = None, version: int = 2) -> None:
        stream = agreed()
        real_seed(self, stream.draw(32) if a is None and stream else a, version)

    module.Random.seed = seed


def _change_uuid(module: Any) -> None:
    """Replaces `uuid1`, which has its own clock and uses the MAC address. `uuid4` uses urandom."""
    real = module.uuid1

    @functools.wraps(real)
    def uuid1(node: Optional[int] = None, clock_seq: Optional[int] = None) -> Any:
        stream = agreed()
        if not stream:
            return real(node, clock_seq)
        # Several may be created in one agreed millisecond, so this number keeps them apart.
        drawn = int.from_bytes(stream.draw(8), "big")
        if node is None:
            node = drawn >> 16 | 1 << 40  # The bit marks this as not a real MAC address.
        if clock_seq is None:
            clock_seq = drawn & 0x3FFF
        ticks = stream.time_ms * 10_000 + 0x01B21DD213814000
        fields = (
            ticks & 0xFFFFFFFF,
            ticks >> 32 & 0xFFFF,
            ticks >> 48 & 0x0FFF,
            clock_seq >> 8 & 0x3F,
            clock_seq & 0xFF,
            node,
        )
        return module.UUID(fields=fields, version=1)

    module.uuid1 = uuid1
    if hasattr(module, "uuid7"):  # Since Python 3.14.
        module.uuid7 = _without_past(module, module.uuid7)


def _without_past(module: Any, real: Function) -> Function:
    """Clears the module's last timestamp, which may be later than this request's time."""

    @functools.wraps(real)
    def uuid7() -> Any:
        if agreed():
            module._last_timestamp_v7 = None
        return real()

    return uuid7


_HAS_EDITION = bool(os.environ.get("QUORATE_EDITION"))


def _seed_of_generator(stream: Stream) -> bytes:
    """Caches call `random` when they fill. From edition 1 on, that changes no later token."""
    return (stream.fork("random") if _HAS_EDITION else stream).draw(32)
