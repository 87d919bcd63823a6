"""Replaces the randomness inside SQLite. The tracer gives SQLite the agreed time.

From edition 3 on, a traced program gets this file as `databases.py`. SQLite seeds its generator
once per process, so its values would depend on which worker has served the earlier requests.
"""

import os
from typing import Any

from .replace import Function, replace, when_imported


def install() -> None:
    """Replaces the functions that open a connection."""
    when_imported("sqlite3.dbapi2", _change_connect)
    when_imported("sqlite3", lambda module: setattr(module, "connect", module.dbapi2.connect))


def _change_connect(module: Any) -> None:
    probe = module.connect(":memory:")
    plain, is_default_trusted = type(probe), _is_trusted(probe)
    probe.close()

    def connect(real: Function, *args: Any, **named: Any) -> Any:
        connection = real(*args, **named)
        # Only a program's own class can have changed the default by now.
        if is_default_trusted if type(connection) is plain else _is_trusted(connection):
            connection.create_function("random", 0, _random)
            connection.create_function("randomblob", 1, _random_blob)
        return connection

    replace(module, "connect", connect)


def _is_trusted(connection: Any) -> bool:
    """An untrusted schema may not use a program's functions, so the built-in ones must stay."""
    trusted = connection.execute("PRAGMA trusted_schema").fetchone()
    return trusted is None or bool(trusted[0])


def _random() -> int:
    return int.from_bytes(os.urandom(8), "big", signed=True)


def _random_blob(size: Any) -> bytes:
    return os.urandom(max(1, size) if isinstance(size, int) else 1)
