"""Presents a verified exchange as a response of requests."""

from __future__ import annotations

import http.client
import io
from types import SimpleNamespace
from typing import Any, cast

import requests
import urllib3

from .answer import Exchange
from .errors import reporting_key
from .verifier import Headers, NotVerified


class ProvenResponse(requests.Response):
    """Keeps its exchange in a copy, from which requests drops `raw`."""

    __attrs__ = [*requests.Response.__attrs__, "exchange", "settings"]  # noqa: RUF012
    exchange: Exchange
    settings: dict[str, Any]  # the options of the request, with which `settle` polls

    def raise_for_status(self) -> None:
        with reporting_key(self.exchange.retry_key, may_have_executed=True):
            super().raise_for_status()


class ProvenBody(urllib3.HTTPResponse):
    """The `raw` of a verified response. It has only proven headers."""

    def __init__(self, exchange: Exchange, proven: Headers) -> None:
        headers, message = urllib3.HTTPHeaderDict(), http.client.HTTPMessage()
        for name, value in proven:
            headers.add(name.decode(), value.decode())
            message[name.decode()] = value.decode()
        status = exchange.response.status
        # requests takes the cookies from the message of the original response.
        original = SimpleNamespace(msg=message, isclosed=lambda: True, close=lambda: None)
        super().__init__(
            io.BytesIO(exchange.response.body), headers, status, version=11,
            reason=http.client.responses.get(status, ""), preload_content=False,
            original_response=cast(http.client.HTTPResponse, original),
            request_method=exchange.request.method.decode(),
        )
        self.exchange = exchange


def exchange_of(response: requests.Response) -> Exchange:
    """Returns the verdict and the signed bytes. It fails if the response bypassed the adapter."""
    if isinstance(response, ProvenResponse):
        return response.exchange
    if not isinstance(response.raw, ProvenBody):
        raise NotVerified("field-missing", "the response did not pass through a Quorate adapter")
    return response.raw.exchange
