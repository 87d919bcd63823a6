"""Transports for httpx that return only verified responses.

    client = httpx.Client(transport=QuorateTransport(service), base_url=service.gateways[0])

Every error is both an `httpx.TransportError` and a `QuorateError`.
"""

from __future__ import annotations

import contextlib
from collections.abc import Iterator
from typing import Any, cast

import anyio
import httpx

from . import blocking, nonblocking
from .answer import Exchange
from .errors import UNWRITABLE, NoResponse, Unsendable, also_a, no_response, reporting_key
from .request import append, collect, from_library, preparing, target_of
from .service import Service
from .steps import Download, Send, Steps
from .verifier import NotVerified, QuorateError, Request, Response

__all__ = ["AsyncQuorateTransport", "QuorateTransport", "exchange_of"]

# All gateways share the pool, so one that holds its connections open must not be able to fill it.
LIMITS = httpx.Limits(max_connections=None, max_keepalive_connections=20)
REDIRECT = "quorate_redirect"


class QuorateTransport(httpx.BaseTransport):
    """For `httpx.Client`. `transport` sends each attempt, and has the TLS and proxy settings."""

    def __init__(self, service: Service, transport: httpx.BaseTransport | None = None) -> None:
        self.service, self.transport = service, transport or httpx.HTTPTransport(limits=LIMITS)

    def handle_request(self, request: httpx.Request) -> httpx.Response:
        with httpx_errors(request):
            with reading(request):
                body = collect(cast(httpx.SyncByteStream, request.stream))
            return self._run(call(self.service, request, body), request)

    def settle(self, response: httpx.Response, max_time: float | None = None) -> httpx.Response:
        """Waits until a quorum has proven the response to a promised or forced request."""
        with httpx_errors(response.request):
            steps = self.service.settle(exchange_of(response), max_time)
            settled = self._run(steps, response.request)
        settled.read()
        return settled

    def close(self) -> None:
        self.transport.close()

    def _run(self, steps: Steps[Exchange], original: httpx.Request) -> httpx.Response:
        def transmit(step: Send, download: Download) -> Response:
            with attempt_errors():
                received = self.transport.handle_request(attempt_request(step, original))
                with contextlib.closing(received):
                    # The stream has the bytes as they were received, without decompression.
                    for chunk in cast(httpx.SyncByteStream, received.stream):
                        download.add(chunk)
            return Response(received.status_code, received.headers.raw, bytes(download.body))

        return proven_response(blocking.run(steps, transmit), original, self.service)


class AsyncQuorateTransport(httpx.AsyncBaseTransport):
    """Like QuorateTransport, for `httpx.AsyncClient`."""

    def __init__(self, service: Service, transport: httpx.AsyncBaseTransport | None = None) -> None:
        self.service, self.transport = service, transport or httpx.AsyncHTTPTransport(limits=LIMITS)

    async def handle_async_request(self, request: httpx.Request) -> httpx.Response:
        with httpx_errors(request):
            body = bytearray()
            with reading(request):
                async for chunk in cast(httpx.AsyncByteStream, request.stream):
                    append(body, chunk)
            return await self._run(call(self.service, request, bytes(body)), request)

    async def settle(
        self, response: httpx.Response, max_time: float | None = None
    ) -> httpx.Response:
        """Waits until a quorum has proven the response to a promised or forced request."""
        with httpx_errors(response.request):
            steps = self.service.settle(exchange_of(response), max_time)
            settled = await self._run(steps, response.request)
        await settled.aread()
        return settled

    async def aclose(self) -> None:
        await self.transport.aclose()

    async def _run(self, steps: Steps[Exchange], original: httpx.Request) -> httpx.Response:
        exchange = await nonblocking.run(steps, lambda step: self._transmit(step, original))
        return proven_response(exchange, original, self.service)

    async def _transmit(self, step: Send, original: httpx.Request) -> Response:
        download = Download(step)
        with attempt_errors(), anyio.move_on_after(download.remaining_s()) as scope:
            received = await self.transport.handle_async_request(attempt_request(step, original))
            try:
                async for chunk in cast(httpx.AsyncByteStream, received.stream):
                    download.add(chunk)
                    scope.deadline = anyio.current_time() + download.remaining_s()
            finally:
                with anyio.CancelScope(shield=True):
                    await received.aclose()
            return Response(received.status_code, received.headers.raw, bytes(download.body))
        raise download.timed_out()


def exchange_of(response: httpx.Response) -> Exchange:
    """Returns the verdict and the signed bytes. It fails if the response bypassed the transport."""
    exchange = response.extensions.get("quorate")
    if not isinstance(exchange, Exchange):
        raise NotVerified("field-missing", "the response did not pass through a Quorate transport")
    return exchange


def call(service: Service, request: httpx.Request, body: bytes) -> Steps[Exchange]:
    after = request.extensions.get(REDIRECT)
    with reading(request):
        sent = take(request, body)
    exchange = yield from service.call(str(request.url), sent, after)
    if after or exchange.redirect:
        # httpx copies the extensions to the request that follows a redirect.
        request.extensions = {**request.extensions, REDIRECT: exchange.redirect}
    return exchange


def reading(request: httpx.Request) -> contextlib.AbstractContextManager[None]:
    return preparing(request.headers.get("idempotency-key"), request.extensions.get(REDIRECT))


def take(request: httpx.Request, body: bytes) -> Request:
    # The stream is used up, and a redirect or an authentication flow may need the body again.
    request.stream = httpx.ByteStream(body)
    # Each attempt names its own gateway, unless the caller chose a host.
    default_host = b"host", request.url.netloc
    fields = [(n, v) for n, v in request.headers.raw if (n.lower(), v) != default_host]
    target = request.extensions.get("target", request.url.raw_path)
    return from_library(request.method.encode(), target, fields, body)


def attempt_request(step: Send, original: httpx.Request) -> httpx.Request:
    request, target = step.request, target_of(step.request)
    extensions = {name: value for name, value in original.extensions.items() if name != "target"}
    given = extensions.get("timeout", {})
    limits = {name: given.get(name) for name in ("connect", "read", "write", "pool")}
    most = step.timeout_s_max
    extensions["timeout"] = {n: most if s is None else min(s, most) for n, s in limits.items()}
    url = httpx.URL(step.server).copy_with(raw_path=target)
    if url.raw_path != target:
        extensions["target"] = target
    return httpx.Request(
        request.method.decode(), url, headers=request.fields, content=request.body,
        extensions=extensions,
    )


class ProvenResponse(httpx.Response):
    """Keeps its exchange in a copy, from which httpx would drop all extensions."""

    def __getstate__(self) -> dict[str, Any]:
        return {**super().__getstate__(), "extensions": {"quorate": self.extensions.get("quorate")}}

    def __setstate__(self, state: dict[str, Any]) -> None:
        super().__setstate__(state)
        self.extensions = state["extensions"]

    def raise_for_status(self) -> httpx.Response:
        with reporting_key(exchange_of(self).retry_key, may_have_executed=True):
            return super().raise_for_status()


def proven_response(
    exchange: Exchange, original: httpx.Request, service: Service
) -> httpx.Response:
    headers = service.headers_for(str(original.url), exchange)
    return ProvenResponse(
        exchange.response.status, headers=headers, request=original,
        stream=httpx.ByteStream(exchange.response.body), extensions={"quorate": exchange},
    )


@contextlib.contextmanager
def attempt_errors() -> Iterator[None]:
    try:
        yield
    except httpx.LocalProtocolError as error:
        raise Unsendable(UNWRITABLE, str(error)) from error
    except httpx.TimeoutException as error:
        is_unsent = isinstance(error, (httpx.ConnectTimeout, httpx.PoolTimeout))
        raise no_response("timed-out", error, is_unsent) from error
    except (httpx.ConnectError, httpx.ProxyError) as error:
        raise no_response("connect", error) from error
    except (httpx.TransportError, OSError) as error:
        # Under asyncio, httpx lets the error of a corrupt TLS record through as an OSError.
        raise no_response("connection-broken", error) from error


@contextlib.contextmanager
def httpx_errors(request: httpx.Request) -> Iterator[None]:
    try:
        yield
    except QuorateError as error:
        kind: type[Exception] = httpx.TransportError
        if isinstance(error, NoResponse) and isinstance(error.__cause__, httpx.TransportError):
            kind = type(error.__cause__)
        elif isinstance(error, NoResponse) and error.code == "timed-out":
            kind = httpx.ReadTimeout
        elif isinstance(error, Unsendable):
            kind = httpx.LocalProtocolError
        raise also_a(kind, error, request=request) from error.__cause__
