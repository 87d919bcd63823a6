"""Replaces the clock and the randomness inside SQLite, which asks the system directly.

Each connection gets functions that override `CURRENT_TIMESTAMP`, `datetime('now')`, `random()`
and so on. They also apply in column defaults and in triggers.
"""

import os
import threading
from typing import Any, Callable, Optional

from .replace import Function, replace, when_imported
from .request import agreed

DATES = ("date", "time", "datetime", "julianday", "unixepoch", "strftime")
CURRENT = {"current_date": "date", "current_time": "time", "current_timestamp": "datetime"}


def install() -> None:
    """Replaces the functions that open a connection."""
    when_imported("sqlite3.dbapi2", _change_connect)
    when_imported("sqlite3", lambda module: setattr(module, "connect", module.dbapi2.connect))


def _change_connect(module: Any) -> None:
    real_connect = module.connect
    dates = _Dates(real_connect)

    def connect(real: Function, *args: Any, **named: Any) -> Any:
        connection = real(*args, **named)
        # An untrusted schema may not use a program's functions, so the built-in ones must stay.
        trusted = connection.execute("PRAGMA trusted_schema").fetchone()
        if trusted is None or trusted[0]:
            _add_functions(connection, dates)
        return connection

    replace(module, "connect", connect)


def _add_functions(connection: Any, dates: "_Dates") -> None:
    # An index may use date functions, but only deterministic ones. SQLite still calls those at
    # least once per statement, which is how often its built-in ones read the clock.
    for name in DATES:
        if dates.has(name):
            connection.create_function(name, -1, dates.function(name), deterministic=True)
    for name, same in CURRENT.items():
        connection.create_function(name, 0, dates.function(same), deterministic=True)
    connection.create_function("random", 0, _random)
    connection.create_function("randomblob", 1, _random_blob)


def _random() -> int:
    return int.from_bytes(os.urandom(8), "big", signed=True)


def _random_blob(size: Any) -> bytes:
    return os.urandom(max(1, size) if isinstance(size, int) else 1)


class _Dates(threading.local):
    """Calls SQLite's built-in date functions, on a private connection for each thread."""

    def __init__(self, connect: Callable[..., Any]) -> None:
        self._ask = connect(":memory:").execute

    def has(self, name: str) -> bool:
        """Returns whether this version of SQLite has a function."""
        try:
            return bool(self._ask(f"SELECT {name}('now')"))
        except Exception:  # noqa: BLE001 (the module's own error, which is not imported here)
            return False

    def function(self, name: str) -> Function:
        """Returns a function that uses the agreed time in place of `now`."""
        at = 1 if name == "strftime" else 0  # Its format comes first.

        def call(*args: Any) -> Any:
            now = _now()
            if now and (len(args) == at or len(args) > at and _is_now(args[at])):
                args = (*args[:at], now, *args[at + 1 :])
            places = ", ".join("?" * len(args))
            return self._ask(f"SELECT {name}({places})", args).fetchone()[0]

        return call


def _is_now(arg: Any) -> bool:
    return isinstance(arg, str) and arg.lower() == "now"


def _now() -> Optional[str]:
    import datetime

    if not agreed():
        return None
    now = datetime.datetime.now(datetime.timezone.utc)
    return now.strftime("%Y-%m-%d %H:%M:%S.") + f"{now.microsecond // 1000:03}"
