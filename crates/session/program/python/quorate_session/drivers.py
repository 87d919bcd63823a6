"""Database drivers, which say for which request a connection is used."""

import functools
from typing import Any, Callable, Dict, Generator, Optional
from weakref import WeakKeyDictionary

from quorate_agreed.replace import when_imported, wrap_when_imported

from . import current

Function = Callable[..., Any]


def install() -> None:
    """Wraps the functions, each when its driver is imported."""
    psycopg = {
        "BaseConnection._start_query": _start_query,
        "BaseConnection._exec_command": _exec_command,
    }
    wrap_when_imported("psycopg._connection_base", psycopg)
    when_imported("psycopg2", _change_psycopg2)
    asyncpg = {"Connection.execute": _bound, "Connection._get_statement": _bound}
    asyncpg["Connection._copy_in"] = asyncpg["Connection._copy_out"] = _bound
    asyncpg["_detect_server_capabilities"] = _without_jit
    wrap_when_imported("asyncpg.connection", asyncpg)
    prepared = {"PreparedStatement._PreparedStatement__do_execute": _bound}
    wrap_when_imported("asyncpg.prepared_stmt", prepared)


def _renamed(connection: Any) -> Optional[str]:
    """The request's name, if the gate does not know it for this connection."""
    name = current()
    if getattr(connection, "_quorate_request", "") == name:
        return None
    connection._quorate_request = name
    return name


# psycopg 3: everything that it sends by itself goes through `_exec_command`, and `_start_query`
# comes before all that a cursor sends.


def _is_idle(connection: Any) -> bool:
    return int(connection.pgconn.transaction_status) == 0


def _start_query(real: Function) -> Function:
    @functools.wraps(real)
    def start_query(self: Any) -> Generator[Any, Any, Any]:
        # Else the BEGIN that follows says it.
        if self._autocommit and _is_idle(self):
            name = _renamed(self)
            if name is not None:
                yield from self._exec_command(f"SET quorate.session TO '{name}'".encode())
        return (yield from real(self))

    return start_query


def _exec_command(real: Function) -> Function:
    @functools.wraps(real)
    def exec_command(self: Any, command: Any, *args: Any, **named: Any) -> Any:
        if isinstance(command, bytes) and _is_idle(self):
            name = _renamed(self)
            if name is not None:
                command = f"/*quorate.session='{name}'*/".encode() + command
        return (yield from real(self, command, *args, **named))

    return exec_command


# psycopg2 is written in C: connections and cursors get classes of their own.


def _change_psycopg2(module: Any) -> None:
    from psycopg2 import extensions  # type: ignore[import-untyped]

    classes: Dict[Any, Any] = {}

    def bind(connection: Any) -> None:
        if connection.get_transaction_status() == extensions.TRANSACTION_STATUS_IDLE:
            name = _renamed(connection)
            if name is not None:
                extensions.cursor(connection).execute(f"SET quorate.session TO '{name}'")

    def cursor_class(base: Any) -> Any:
        def bound(name: str) -> Function:
            real = getattr(base, name)

            @functools.wraps(real)
            def call(self: Any, *args: Any, **named: Any) -> Any:
                bind(self.connection)
                return real(self, *args, **named)

            return call

        names = ("execute", "executemany", "callproc", "copy_expert", "copy_from", "copy_to")
        return type(base.__name__, (base,), {name: bound(name) for name in names})

    def connection_class(base: Any) -> Any:
        def cursor(self: Any, name: Any = None, cursor_factory: Any = None, **named: Any) -> Any:
            factory = cursor_factory or self.cursor_factory or extensions.cursor
            if isinstance(factory, type):
                factory = made(factory, cursor_class)
            return base.cursor(self, name, cursor_factory=factory, **named)

        return type(base.__name__, (base,), {"cursor": cursor})

    def made(base: Any, make: Function) -> Any:
        if base not in classes:
            classes[base] = make(base)
        return classes[base]

    real = module.connect

    @functools.wraps(real)
    def connect(dsn: Any = None, connection_factory: Any = None, *args: Any, **named: Any) -> Any:
        factory = connection_factory or extensions.connection
        if isinstance(factory, type):
            factory = made(factory, connection_class)
        return real(dsn, factory, *args, **named)

    module.connect = connect


# asyncpg: `SET` goes to the server directly, so that no statement is prepared for it.

_names: "WeakKeyDictionary[Any, str]" = WeakKeyDictionary()
"""The request that the gate knows for each connection, which takes no attribute of ours."""


def _bound(real: Function) -> Function:
    @functools.wraps(real)
    async def call(self: Any, *args: Any, **named: Any) -> Any:
        name = current()
        # A prepared statement may outlive the request that prepared it.
        it = getattr(self, "_connection", self)
        if _names.get(it, "") != name and not it.is_closed() and not it.is_in_transaction():
            await it._protocol.query(f"SET quorate.session TO '{name}'", None)
            _names[it] = name
        return await real(self, *args, **named)

    return call


def _without_jit(real: Function) -> Function:
    """asyncpg would turn JIT off and on around a type lookup, which only one instance may need."""

    @functools.wraps(real)
    def detect(*args: Any, **named: Any) -> Any:
        found = real(*args, **named)
        return found._replace(jit=False) if hasattr(found, "jit") else found

    return detect
