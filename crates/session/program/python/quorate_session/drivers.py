"""Wraps database drivers, so that they tell the gate which request a connection serves."""

import functools
import re
from typing import Any, Callable, Dict, Generator, Optional
from weakref import WeakKeyDictionary

from quorate_agreed.replace import when_imported, wrap_when_imported

from . import current

Function = Callable[..., Any]


def install() -> None:
    """Wraps each driver's functions when the program imports it."""
    psycopg = {
        "BaseConnection._start_query": _start_query,
        "BaseConnection._exec_command": _exec_command,
    }
    wrap_when_imported("psycopg._connection_base", psycopg)
    when_imported("psycopg2", _patch_psycopg2)
    asyncpg = {"Connection.execute": _with_request, "Connection._get_statement": _with_request}
    asyncpg["Connection._copy_in"] = asyncpg["Connection._copy_out"] = _with_request
    asyncpg["_detect_server_capabilities"] = _without_jit
    wrap_when_imported("asyncpg.connection", asyncpg)
    prepared = {"PreparedStatement._PreparedStatement__do_execute": _with_request}
    wrap_when_imported("asyncpg.prepared_stmt", prepared)


def _changed_request(connection: Any) -> Optional[str]:
    """Returns the request's name, if it has changed since this connection's last statement."""
    name = current()
    if getattr(connection, "_quorate_request", "") == name:
        return None
    connection._quorate_request = name
    return name


def _comment(name: str) -> str:
    return f"/*quorate.session='{name}'*/"


# psycopg 3: the driver's own commands go through `_exec_command`, and `_start_query` runs before
# every statement of a cursor.


def _is_idle(connection: Any) -> bool:
    return int(connection.pgconn.transaction_status) == 0


def _start_query(original: Function) -> Function:
    @functools.wraps(original)
    def start_query(self: Any) -> Generator[Any, Any, Any]:
        # Without autocommit, the following BEGIN carries the name.
        if self._autocommit and _is_idle(self):
            name = _changed_request(self)
            if name is not None:
                yield from self._exec_command(f"SET quorate.session TO '{name}'".encode())
        return (yield from original(self))

    return start_query


def _exec_command(original: Function) -> Function:
    @functools.wraps(original)
    def exec_command(self: Any, command: Any, *args: Any, **kwargs: Any) -> Any:
        if isinstance(command, bytes) and _is_idle(self):
            name = _changed_request(self)
            if name is not None:
                command = _comment(name).encode() + command
        return (yield from original(self, command, *args, **kwargs))

    return exec_command


# psycopg2 is written in C, so its connections and cursors are subclassed instead of patched.


def _patch_psycopg2(module: Any) -> None:
    from psycopg2 import extensions  # type: ignore[import-untyped]

    classes: Dict[Any, Any] = {}

    def bind(connection: Any) -> None:
        name = _changed_request(connection)
        if name is not None:
            extensions.cursor(connection).execute(f"SET quorate.session TO '{name}'")

    def cursor_class(base: Any) -> Any:
        def bound(name: str) -> Function:
            original = getattr(base, name)

            @functools.wraps(original)
            def call(self: Any, *args: Any, **kwargs: Any) -> Any:
                if self.connection.get_transaction_status() == extensions.TRANSACTION_STATUS_IDLE:
                    if not self.connection.async_:
                        bind(self.connection)
                    elif name == "execute":
                        return _execute_async(original, self, *args, **kwargs)
                    elif name == "callproc":
                        return _callproc_async(original, self, *args, **kwargs)
                return original(self, *args, **kwargs)

            return call

        names = ("execute", "executemany", "callproc", "copy_expert", "copy_from", "copy_to")
        return type(base.__name__, (base,), {name: bound(name) for name in names})

    def connection_class(base: Any) -> Any:
        def cursor(self: Any, name: Any = None, cursor_factory: Any = None, **kwargs: Any) -> Any:
            factory = cursor_factory or self.cursor_factory or extensions.cursor
            if isinstance(factory, type):
                factory = subclass(factory, cursor_class)
            return base.cursor(self, name, cursor_factory=factory, **kwargs)

        return type(base.__name__, (base,), {"cursor": cursor})

    def subclass(base: Any, make: Function) -> Any:
        if base not in classes:
            classes[base] = make(base)
        return classes[base]

    original = module.connect

    @functools.wraps(original)
    def connect(dsn: Any = None, connection_factory: Any = None, *args: Any, **kwargs: Any) -> Any:
        factory = connection_factory or extensions.connection
        if isinstance(factory, type):
            factory = subclass(factory, connection_class)
        return original(dsn, factory, *args, **kwargs)

    module.connect = connect


# An asynchronous connection of psycopg2 cannot wait for a `SET`, so a comment names the request.
# Such a connection supports only `execute` and `callproc`.


def _execute_async(original: Function, cursor: Any, query: Any, *args: Any, **kwargs: Any) -> Any:
    name = current()
    if hasattr(query, "as_string"):
        query = query.as_string(cursor)
    if not query or getattr(cursor.connection, "_quorate_request", "") == name:
        return original(cursor, query, *args, **kwargs)
    text = cursor.mogrify(query, args[0] if args else kwargs.get("vars"))
    comment = _comment(name).encode() if isinstance(query, bytes) else _comment(name)
    # A comment after the text keeps the positions in errors.
    query = query + comment if _can_append_comment(text) else comment + query
    result = original(cursor, query, *args, **kwargs)
    # A call that raises has sent nothing, so the next one still needs the comment.
    cursor.connection._quorate_request = name
    return result


def _callproc_async(
    original: Function, cursor: Any, procname: str, *args: Any, **kwargs: Any
) -> Any:
    # The gate votes on a comment inside a statement, so every instance must always send it.
    name = current()
    result = original(cursor, procname + _comment(name), *args, **kwargs)
    cursor.connection._quorate_request = name
    return result


def _can_append_comment(text: bytes) -> bool:
    """Whether the gate is certain to read a comment after this text, and no other before it."""
    unquoted = re.sub(rb"""'[^'\\]*'|"[^"]*\"""", b" ", text)
    return not re.search(rb"""['"$]|--|/\*""", unquoted)


# asyncpg: `SET` goes to the server directly, so that no statement is prepared for it.

_names: "WeakKeyDictionary[Any, str]" = WeakKeyDictionary()
"""Each connection's last request. An asyncpg connection accepts no new attributes."""


def _with_request(original: Function) -> Function:
    @functools.wraps(original)
    async def call(self: Any, *args: Any, **kwargs: Any) -> Any:
        name = current()
        # A prepared statement may outlive the request that prepared it.
        connection = getattr(self, "_connection", self)
        has_changed = _names.get(connection, "") != name
        if has_changed and not connection.is_closed() and not connection.is_in_transaction():
            await connection._protocol.query(f"SET quorate.session TO '{name}'", None)
            _names[connection] = name
        return await original(self, *args, **kwargs)

    return call


def _without_jit(original: Function) -> Function:
    """Keeps asyncpg from toggling JIT around a type lookup that other instances may not need."""

    @functools.wraps(original)
    def detect(*args: Any, **kwargs: Any) -> Any:
        found = original(*args, **kwargs)
        return found._replace(jit=False) if hasattr(found, "jit") else found

    return detect
