"""Reads the body types of the libraries as bytes."""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from typing import Any

from .errors import UNWRITABLE, Unsendable


def chunks_of(body: Any) -> Iterator[bytes]:
    """Yields the bytes of text, a buffer, a file, or an iterable of text and buffers."""
    if hasattr(body, "read"):
        while part := body.read(1 << 16):
            yield bytes_of(part)
    elif isinstance(body, Iterable) and not isinstance(body, str) and not is_buffer(body):
        yield from map(bytes_of, body)
    elif body is not None:
        yield bytes_of(body)


def bytes_of(part: Any) -> bytes:
    if isinstance(part, str):
        return part.encode()
    if not is_buffer(part):
        raise Unsendable(UNWRITABLE, f"a body consists of bytes or text, not {type(part).__name__}")
    return part if isinstance(part, bytes) else memoryview(part).tobytes()


def is_buffer(value: Any) -> bool:
    try:
        memoryview(value)
    except TypeError:
        return False
    return True
