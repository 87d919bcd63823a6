"""An unchanged Python program tells the gate for which request it asks the database.

The client side gives each request a name, in the field `Quorate-Request`. Before a driver's
connection is used for another request than before, it sets `quorate.session` to that name. What a
program does outside of requests has no name, and may only read.

| file | holds |
|---|---|
| this | the request that is handled |
| `drivers` | psycopg 3, psycopg2 and asyncpg |
"""

import re
from typing import Any, Iterable, Optional, Tuple

from quorate_agreed import request

_HEADER_NAMES = {"quorate-request", "quorate_request", "http_quorate_request"}
"""The field as servers name it, in lower case."""

_NAME = re.compile("[0-9a-f]{32}")


def install() -> None:
    """Follows requests and drivers, if this program's values are agreed on."""
    from quorate_agreed import servers as module

    if not request._secret:
        return
    servers: Any = module
    original = servers.of_fields

    def of_fields(headers: Iterable[Tuple[Any, Any]]) -> Any:
        """The stream of a request, which also knows its name: threads and tasks share that."""
        headers = list(headers)
        stream = original(headers)
        if stream is not request.NONE:
            lease: Any = stream.lease
            lease.request = _request_name(headers)
        return stream

    servers.of_fields = of_fields
    # Nothing orders requests of different sessions here. Instances that each waited for another
    # one to end would never ask the gate for the same.
    servers.OTHERS_MAX_S = 0.0

    from . import drivers

    drivers.install()


def current() -> str:
    """The name of the request that this code works for; empty outside of requests."""
    lease = getattr(request.current.get(), "lease", None)
    return getattr(lease, "request", "")


def _request_name(headers: Iterable[Tuple[Any, Any]]) -> Optional[str]:
    for name, value in headers:
        if _text(name).lower() in _HEADER_NAMES:
            value = _text(value)
            return value if _NAME.fullmatch(value) else ""
    return ""


def _text(value: Any) -> str:
    return value.decode("latin-1") if isinstance(value, bytes) else str(value)
