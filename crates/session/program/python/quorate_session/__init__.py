"""Makes an unchanged Python program tell the gate the request of each database statement.

The client side names each request in the header `Quorate-Request`. When a driver's connection
switches to another request, this package sets `quorate.session` to that name, with `SET` or a
comment. A statement outside of a request has no name, and may only read.

| file | holds |
|---|---|
| this | the current request |
| `drivers` | psycopg 3, psycopg2 and asyncpg |
"""

import contextlib
import os
import re
from typing import Any, Iterable, Optional, Tuple

from quorate_agreed import request

_HEADER_NAMES = {"quorate-request", "quorate_request", "http_quorate_request"}
"""The servers' spellings of the header's name, in lower case."""

_NAME = re.compile("[0-9a-f]{32}")


def install() -> None:
    """Wraps the servers and drivers, if this program has agreed time and randomness."""
    from quorate_agreed import servers as module

    if not request._secret:
        return
    servers: Any = module
    original = servers.of_fields

    def of_fields(headers: Iterable[Tuple[Any, Any]]) -> Any:
        """Returns a request's stream, and stores its name where threads and tasks share it."""
        headers = list(headers)
        stream = original(headers)
        if stream is not request.NONE:
            lease: Any = stream.lease
            lease.request = _request_name(headers)
            _end_starts()
        return stream

    servers.of_fields = of_fields
    # Requests of different sessions have no common order. If each instance waited for a different
    # request to end, they would never send the gate the same statement.
    servers.OTHERS_MAX_S = 0.0

    from . import drivers

    drivers.install()


def current() -> str:
    """Returns the name of the current request, or an empty string outside of requests."""
    lease = getattr(request.current.get(), "lease", None)
    return getattr(lease, "request", "")


def _end_starts() -> None:
    """Gives later processes real randomness, because every restart counts them from 1 again."""
    with contextlib.suppress(KeyError, OSError):
        os.remove(os.environ.pop("QUORATE_STARTS_MARKER"))


def _request_name(headers: Iterable[Tuple[Any, Any]]) -> Optional[str]:
    for name, value in headers:
        if _text(name).lower() in _HEADER_NAMES:
            value = _text(value)
            return value if _NAME.fullmatch(value) else ""
    return ""


def _text(value: Any) -> str:
    return value.decode("latin-1") if isinstance(value, bytes) else str(value)
