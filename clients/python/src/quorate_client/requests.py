"""An adapter for requests that returns only verified responses.

    session = QuorateAdapter(service).mount(requests.Session())

Every error is both a `requests.RequestException` and a `QuorateError`.
"""

from __future__ import annotations

import contextlib
import functools
import http.client
import io
import re
import urllib.parse
from collections.abc import Iterator
from types import SimpleNamespace
from typing import Any, cast

import requests
import urllib3
from requests.adapters import HTTPAdapter
from requests.structures import CaseInsensitiveDict

from . import blocking
from .answer import Exchange
from .errors import UNWRITABLE, NoResponse, Unsendable, also_a, causes, no_response
from .request import Redirect, collect, from_library, target_of
from .service import Service
from .steps import Download, Send, Steps
from .verifier import Headers, NotVerified, QuorateError, Request, Response, joined

__all__ = ["QuorateAdapter", "exchange_of"]


class QuorateAdapter(HTTPAdapter):
    """Sends a session's requests to a service. `pool` has the pool options of HTTPAdapter."""

    def __init__(self, service: Service, **pool: Any) -> None:
        # The service retries, because only it knows when that is safe.
        super().__init__(max_retries=0, **pool)
        self.service = service

    def mount(self, session: requests.Session) -> requests.Session:
        """Replaces the session's adapters, so that no URL or redirect can bypass verification."""
        session.close()
        session.adapters.clear()
        for prefix in "http://", "https://":
            session.mount(prefix, self)
        return session

    def send(
        self, request: requests.PreparedRequest, stream: bool = False, timeout: Any = None,
        verify: Any = True, cert: Any = None, proxies: Any = None,
    ) -> requests.Response:
        """Returns a verified response. Its body is in memory, even with `stream`."""
        settings = {"timeout": timeout, "verify": verify, "cert": cert, "proxies": proxies}
        with requests_errors(request):
            target = wire_target(self.request_url(request, {}))
            method, body = (request.method or "").encode(), collect(chunks_of(request.body))
            sent = from_library(method, target, headers_of(request), body)
            return self._run(call(self.service, request, sent), request, settings)

    def settle(
        self, response: requests.Response, max_time: float | None = None
    ) -> requests.Response:
        """Waits until a quorum has proven the response to a promised or forced request."""
        with requests_errors(response.request):
            steps = self.service.settle(exchange_of(response), max_time)
            return self._run(steps, response.request, cast(ProvenBody, response.raw).settings)

    def _run(
        self, steps: Steps[Exchange], original: requests.PreparedRequest, settings: dict[str, Any]
    ) -> requests.Response:
        exchange = blocking.run(steps, functools.partial(self._transmit, settings))
        return self.build_response(original, ProvenBody(exchange, settings))

    def _transmit(self, settings: dict[str, Any], step: Send, download: Download) -> Response:
        options = {**settings, "timeout": bounded(settings["timeout"], step.timeout_s_max)}
        request = attempt_request(step.server, step.request)
        with attempt_errors(), super().send(request, stream=True, **options) as received:
            while chunk := received.raw.read1(1 << 16, decode_content=False):
                download.add(chunk)
        # Unlike `received.headers`, these keep repeated headers apart.
        headers = received.raw.headers.items()
        fields = [(name.encode("latin-1"), value.encode("latin-1")) for name, value in headers]
        return Response(received.status_code, fields, bytes(download.body))


class Hooks(dict[str, Any]):
    """Carries a redirect to the next request, with which requests shares the hooks."""

    redirect: Redirect | None = None


def call(service: Service, original: requests.PreparedRequest, sent: Request) -> Steps[Exchange]:
    after = original.hooks.redirect if isinstance(original.hooks, Hooks) else None
    exchange = yield from service.call(original.url or "", sent, after)
    if after or exchange.redirect:
        original.hooks = hooks = Hooks(original.hooks)
        hooks.redirect = exchange.redirect
    return exchange


class ProvenBody(urllib3.HTTPResponse):
    """The `raw` of a verified response. It has only proven headers."""

    def __init__(self, exchange: Exchange, settings: dict[str, Any]) -> None:
        headers, message = urllib3.HTTPHeaderDict(), http.client.HTTPMessage()
        for name, value in exchange.proven_headers():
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
        self.exchange, self.settings = exchange, settings


def exchange_of(response: requests.Response) -> Exchange:
    """Returns the verdict and the signed bytes. It fails if the response bypassed the adapter."""
    if not isinstance(response.raw, ProvenBody):
        raise NotVerified("field-missing", "the response did not pass through a Quorate adapter")
    return response.raw.exchange


def wire_target(target: str) -> bytes:
    """Percent-encodes a target, so that urllib3 finds nothing to change when it sends it."""
    target = re.sub(r"%(?![0-9a-fA-F]{2})", "%25", target)
    target = re.sub(r"%[0-9a-fA-F]{2}", lambda escape: escape[0].upper(), target)
    return urllib.parse.quote(target, safe="%/?:@!$&'()*+,;=").encode()


def headers_of(request: requests.PreparedRequest) -> Headers:
    def encoded(text: str | bytes) -> bytes:
        return text if isinstance(text, bytes) else text.encode("latin-1")

    try:
        given = request.headers.items()
        return [(encoded(n), encoded(v)) for n, v in given if v != urllib3.util.SKIP_HEADER]
    except UnicodeEncodeError:
        raise Unsendable(UNWRITABLE, "a header has a character outside ISO 8859-1") from None


def chunks_of(body: Any) -> Iterator[bytes]:
    """Yields the bytes of any body that requests accepts: text, bytes, a file or an iterable."""
    if hasattr(body, "read"):
        parts = iter(lambda: body.read(1 << 16) or None, None)
    elif isinstance(body, (str, bytes, bytearray, memoryview)):
        parts = iter([body])
    else:
        parts = iter(() if body is None else body)
    for part in parts:
        yield part.encode() if isinstance(part, str) else bytes(part)


def attempt_request(server: str, request: Request) -> requests.PreparedRequest:
    prepared = requests.PreparedRequest()
    prepared.method, prepared.url = request.method.decode(), server + target_of(request).decode()
    headers = joined(request.fields).items()
    prepared.headers = CaseInsensitiveDict({n.decode(): v.decode("latin-1") for n, v in headers})
    prepared.body = request.body or None
    prepared.prepare_content_length(prepared.body)
    return prepared


def bounded(timeout: Any, timeout_s_max: float) -> tuple[float, ...]:
    """Returns the caller's timeouts for connecting and reading, within the attempt's own."""
    if isinstance(timeout, urllib3.Timeout):
        timeout = timeout.connect_timeout, timeout.read_timeout
    given = timeout if isinstance(timeout, tuple) else (timeout, timeout)
    return tuple(
        min(it, timeout_s_max) if isinstance(it, (int, float)) else timeout_s_max for it in given
    )


@contextlib.contextmanager
def attempt_errors() -> Iterator[None]:
    try:
        yield
    except (requests.Timeout, urllib3.exceptions.ReadTimeoutError) as error:
        raise no_response("timed-out", error) from error
    except (requests.RequestException, urllib3.exceptions.HTTPError) as error:
        # urllib3 reports every failure to connect as the end of its retries.
        is_connect = any(isinstance(it, urllib3.exceptions.MaxRetryError) for it in causes(error))
        raise no_response("connect" if is_connect else "connection-broken", error) from error
    except OSError as error:
        # requests raises a plain OSError only for a missing file of certificates.
        raise no_response("tls-authorities", error) from error


@contextlib.contextmanager
def requests_errors(request: requests.PreparedRequest) -> Iterator[None]:
    try:
        yield
    except QuorateError as error:
        kind: type[Exception] = requests.RequestException
        if isinstance(error, NoResponse):
            kind = requests.ReadTimeout if error.code == "timed-out" else requests.ConnectionError
            if isinstance(error.__cause__, (requests.ConnectionError, requests.Timeout)):
                kind = type(error.__cause__)
        raise also_a(kind, error, request=request) from error.__cause__
