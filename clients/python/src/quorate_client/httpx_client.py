"""Clients for httpx that verify every response, whatever their options are.

A plain client with a transport ignores `verify`, `cert` and `limits`, and its `proxy` and `mounts`
bypass the transport. These clients apply such options to each attempt instead.
"""

from __future__ import annotations

import contextlib
from collections.abc import Iterator
from typing import Any

import httpx

from .errors import report
from .httpx import LIMITS, REDIRECT, AsyncQuorateTransport, QuorateTransport
from .service import Service

__all__ = ["AsyncQuorateClient", "QuorateClient"]

CONNECTION_OPTIONS = (
    "verify", "cert", "http1", "http2", "proxy", "proxies", "mounts", "limits", "transport", "app",
)


class QuorateClient(httpx.Client):
    """Takes every option of `httpx.Client`. `base_url` defaults to the first gateway."""

    def __init__(self, service: Service, **options: Any) -> None:
        connection, others = split(service, options)
        transport = QuorateTransport(service, Routes(httpx.Client(**connection)))
        super().__init__(transport=transport, **others)
        self.settle = transport.settle

    def send(self, request: httpx.Request, **options: Any) -> httpx.Response:
        with reporting_redirect(request):
            return super().send(request, **options)


class AsyncQuorateClient(httpx.AsyncClient):
    """Like QuorateClient, for `httpx.AsyncClient`."""

    def __init__(self, service: Service, **options: Any) -> None:
        connection, others = split(service, options)
        transport = AsyncQuorateTransport(service, AsyncRoutes(httpx.AsyncClient(**connection)))
        super().__init__(transport=transport, **others)
        self.settle = transport.settle

    async def send(self, request: httpx.Request, **options: Any) -> httpx.Response:
        with reporting_redirect(request):
            return await super().send(request, **options)


class Routes(httpx.BaseTransport):
    """Lets a plain client choose the proxy or the mount for each gateway."""

    def __init__(self, client: httpx.Client) -> None:
        self.client = client

    def handle_request(self, request: httpx.Request) -> httpx.Response:
        return self.client._transport_for_url(request.url).handle_request(request)

    def close(self) -> None:
        self.client.close()


class AsyncRoutes(httpx.AsyncBaseTransport):
    def __init__(self, client: httpx.AsyncClient) -> None:
        self.client = client

    async def handle_async_request(self, request: httpx.Request) -> httpx.Response:
        return await self.client._transport_for_url(request.url).handle_async_request(request)

    async def aclose(self) -> None:
        await self.client.aclose()


def split(service: Service, options: dict[str, Any]) -> tuple[dict[str, Any], dict[str, Any]]:
    """Returns the options of the connections, and the others."""
    others = {"base_url": service.gateways[0], "limits": LIMITS, **options}
    connection = {name: others.pop(name) for name in CONNECTION_OPTIONS if name in others}
    return {**connection, "trust_env": options.get("trust_env", True)}, others


@contextlib.contextmanager
def reporting_redirect(request: httpx.Request) -> Iterator[None]:
    """Adds the key to the errors of httpx itself, such as TooManyRedirects."""
    try:
        yield
    except Exception as error:
        if (redirect := request.extensions.get(REDIRECT)) and not hasattr(error, "idempotency_key"):
            report(error, redirect.key, True)
        raise
