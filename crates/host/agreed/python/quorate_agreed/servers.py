"""Hooks into the start of each request, for each supported web server.

The agreed values apply only while a request is handled. Before and after that, servers need the
real clock to close connections in time.
"""

import functools
from typing import Any, Callable, Iterable, Set

from .replace import Function, wrap_when_imported
from .request import NONE, Stream, current, of_fields

OTHERS_MAX_S = 1.0
"""How long a request waits for earlier ones that still run after sending their responses."""

_running: Set[Any] = set()
"""The tasks of requests to ASGI applications."""


def install() -> None:
    """Wraps each server's functions when that server is imported."""
    # wsgiref, werkzeug (Flask) and Django's runserver build on `http.server`.
    wrap_when_imported("http.server", {"BaseHTTPRequestHandler.parse_request": _parse_request})
    wrap_when_imported("socketserver", {"BaseServer.finish_request": _within(lambda *_: NONE)})

    gunicorn = _within(lambda *args: _of_one_with_headers(args))
    workers = {
        "gunicorn.workers.sync": "SyncWorker",
        "gunicorn.workers.gthread": "ThreadWorker",
        "gunicorn.workers.base_async": "AsyncWorker",
    }
    for module, worker in workers.items():
        wrap_when_imported(module, {f"{worker}.handle_request": gunicorn})

    # This is gunicorn's own ASGI worker. With uvicorn's worker, uvicorn is the server.
    protocol = {"ASGIProtocol._build_http_scope": _build_scope}
    wrap_when_imported("gunicorn.asgi.protocol", protocol)

    of_request = _within(lambda task: of_fields(task.request.headers.items()))
    wrap_when_imported("waitress.task", {"WSGITask.execute": of_request})
    of_environment = _within(lambda gateway: of_fields(gateway.env.items()))
    wrap_when_imported("cheroot.wsgi", {"Gateway.respond": of_environment})
    of_environment = _within(lambda handler: of_fields(handler.environ.items()))
    wrap_when_imported("gevent.pywsgi", {"WSGIHandler.run_application": of_environment})

    of_request = _within(lambda delegate: of_fields(delegate.request.headers.get_all()))
    wrap_when_imported("tornado.web", {"_HandlerDelegate.execute": of_request})
    wrap_when_imported("aiohttp.web_protocol", {"RequestHandler._handle_request": _handle})
    protocols = {"HttpProtocolMixin._setup": _set_up}
    wrap_when_imported("sanic.server.protocols.http_protocol", protocols)

    wrap_when_imported("uvicorn.config", {"Config.load": _load})
    of_scope = _within(lambda server, protocol, scope: of_fields(scope.get("headers", ())))
    wrap_when_imported("daphne.server", {"Server.create_application": of_scope})
    hypercorn = {"ASGIWrapper.__call__": _asgi, "WSGIWrapper.__call__": _asgi}
    wrap_when_imported("hypercorn.app_wrappers", hypercorn)


def _within(stream_of: Callable[..., Stream]) -> Callable[[Function], Function]:
    """Wraps a function that handles one request, which `stream_of` finds in its arguments."""

    def wrap(real: Function) -> Function:
        @functools.wraps(real)
        def handle(*args: Any, **named: Any) -> Any:
            token = current.set(stream_of(*args))
            try:
                return real(*args, **named)
            finally:
                current.reset(token)

        return handle

    return wrap


def _of_one_with_headers(args: Iterable[Any]) -> Stream:
    """Finds the request, which gunicorn's workers pass in different arguments."""
    return of_fields(next(arg.headers for arg in args if hasattr(arg, "headers")))


def _handle(real: Function) -> Function:
    """Wraps a coroutine that handles one request, its first argument."""

    @functools.wraps(real)
    async def handle(self: Any, request: Any, *args: Any, **named: Any) -> Any:
        token = current.set(of_fields(request.headers.items()))
        try:
            return await real(self, request, *args, **named)
        finally:
            current.reset(token)

    return handle


def _set_up(real: Function) -> Function:
    """Wraps the setup of a connection, because Sanic recompiles the handler method itself."""

    @functools.wraps(real)
    def set_up(self: Any) -> None:
        real(self)
        handler = self.request_handler
        self.request_handler = functools.partial(_handle(lambda _, request: handler(request)), self)

    return set_up


def _parse_request(real: Function) -> Function:
    """Wraps the request parser. The same thread then handles the request."""

    @functools.wraps(real)
    def parse_request(self: Any) -> Any:
        current.set(NONE)
        is_read = real(self)
        if is_read:
            current.set(of_fields(self.headers.items()))
        return is_read

    return parse_request


def _build_scope(real: Function) -> Function:
    """Wraps the function that builds the ASGI scope. The same task then calls the application."""

    @functools.wraps(real)
    def build_scope(*args: Any, **named: Any) -> Any:
        scope = real(*args, **named)
        current.set(of_fields(scope["headers"]))
        return scope

    return build_scope


def _load(real: Function) -> Function:
    """Wraps the application, which uvicorn loads once."""

    @functools.wraps(real)
    def load(self: Any) -> None:
        real(self)
        self.loaded_app = _asgi(self.loaded_app)

    return load


def _asgi(real: Function) -> Function:
    """Wraps an ASGI application. Servers call it in a separate task for each request."""
    import asyncio

    @functools.wraps(real, updated=())
    async def call(*args: Any, **named: Any) -> Any:
        scope = next(arg for arg in args if isinstance(arg, dict))
        if "headers" not in scope:  # Lifespan events have none.
            return await real(*args, **named)
        stream = of_fields(scope["headers"])
        if stream is not NONE:
            await _end_of_others()
        current.set(stream)
        task = asyncio.current_task()
        _running.add(task)
        try:
            return await real(*args, **named)
        finally:
            _running.discard(task)

    return call


async def _end_of_others() -> None:
    """Waits for work that earlier requests do after responding, such as FastAPI's background tasks.

    Otherwise it would be unpredictable whether the next request sees its effects.
    """
    import asyncio

    if _running:
        await asyncio.wait(_running, timeout=OTHERS_MAX_S)
