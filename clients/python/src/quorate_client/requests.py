"""An adapter for requests that returns only verified responses.

    session = QuorateAdapter(service).mount(requests.Session())

Every error is both a `requests.RequestException` and a `QuorateError`.
"""

from __future__ import annotations

import contextlib
import functools
import re
import traceback
import urllib.parse
from collections.abc import Iterator
from typing import Any, cast

import requests
import urllib3
from requests.adapters import HTTPAdapter
from requests.structures import CaseInsensitiveDict

from . import blocking
from .answer import Exchange
from .body import chunks_of
from .errors import UNWRITABLE, NoResponse, Unsendable, also_a, causes, no_response, reporting_key
from .request import Redirect, collect, from_library, preparing, target_of
from .requests_response import ProvenBody, ProvenResponse, exchange_of
from .service import Service
from .steps import Download, Send, Steps
from .verifier import Headers, QuorateError, Request, Response, joined

__all__ = ["QuorateAdapter", "exchange_of"]


class QuorateAdapter(HTTPAdapter):
    """Sends a session's requests to a service. `pool` has the pool options of HTTPAdapter."""

    def __init__(self, service: Service, **pool: Any) -> None:
        retries = pool.pop("max_retries", 0)
        if getattr(retries, "total", retries) != 0:
            raise TypeError("max_retries must be 0, because the Service retries until its max_time")
        super().__init__(max_retries=0, **pool)
        self.service = service

    def __getstate__(self) -> dict[str, Any]:
        return {name: getattr(self, name) for name in (*self.__attrs__, "service")}

    def mount(self, session: requests.Session) -> requests.Session:
        """Replaces the session's adapters, so that no URL or redirect can bypass verification."""
        session.close()
        session.adapters.clear()
        for prefix in "http://", "https://":
            session.mount(prefix, self)
        if type(session) is requests.Session:
            # Unlike a patched method, the class survives copying.
            session.__class__ = ReportingSession
        return session

    def send(
        self, request: requests.PreparedRequest, stream: bool = False, timeout: Any = None,
        verify: Any = True, cert: Any = None, proxies: Any = None,
    ) -> requests.Response:
        """Returns a verified response. Its body is in memory, even with `stream`."""
        settings = {"timeout": timeout, "verify": verify, "cert": cert, "proxies": proxies}
        with requests_errors(request):
            with preparing(request.headers.get("idempotency-key"), redirect_of(request)):
                bounded(timeout, 1)  # An invalid timeout fails before the first attempt.
                target = wire_target(self.request_url(request, {}))
                method = (request.method or "").encode()
                sent = from_library(method, target, headers_of(request), take_body(request))
            return self._run(call(self.service, request, sent), request, settings)

    def settle(
        self, response: requests.Response, max_time: float | None = None
    ) -> requests.Response:
        """Waits until a quorum has proven the response to a promised or forced request."""
        with requests_errors(response.request):
            steps = self.service.settle(exchange_of(response), max_time)
            return self._run(steps, response.request, cast(ProvenResponse, response).settings)

    def _run(
        self, steps: Steps[Exchange], original: requests.PreparedRequest, settings: dict[str, Any]
    ) -> requests.Response:
        exchange = blocking.run(steps, functools.partial(self._transmit, settings))
        raw = ProvenBody(exchange, self.service.headers_for(original.url or "", exchange))
        response = ProvenResponse()
        vars(response).update(vars(self.build_response(original, raw)))
        response.exchange, response.settings = exchange, settings
        return response

    def _transmit(self, settings: dict[str, Any], step: Send, download: Download) -> Response:
        options = {**settings, "timeout": bounded(settings["timeout"], step.timeout_s_max)}
        request = attempt_request(step.server, step.request)
        errors = attempt_errors(is_single=self.max_retries.total == 0)
        with errors, super().send(request, stream=True, **options) as received:
            while chunk := received.raw.read1(1 << 16, decode_content=False):
                download.add(chunk)
        # Unlike `received.headers`, these keep repeated headers apart.
        headers = received.raw.headers.items()
        fields = [(name.encode("latin-1"), value.encode("latin-1")) for name, value in headers]
        return Response(received.status_code, fields, bytes(download.body))


class ReportingSession(requests.Session):
    """Adds the key to the errors of requests itself, such as TooManyRedirects."""

    def resolve_redirects(self, resp: requests.Response, *given: Any, **options: Any) -> Any:
        key = resp.exchange.retry_key if isinstance(resp, ProvenResponse) else None
        with reporting_key(key, may_have_executed=True):
            yield from super().resolve_redirects(resp, *given, **options)


class Hooks(dict[str, Any]):
    """Carries a redirect to the next request, with which requests shares the hooks."""

    redirect: Redirect | None = None


def redirect_of(request: requests.PreparedRequest) -> Redirect | None:
    return request.hooks.redirect if isinstance(request.hooks, Hooks) else None


def call(service: Service, original: requests.PreparedRequest, sent: Request) -> Steps[Exchange]:
    after = redirect_of(original)
    exchange = yield from service.call(original.url or "", sent, after)
    if after or exchange.redirect:
        original.hooks = hooks = Hooks(original.hooks)
        hooks.redirect = exchange.redirect
    return exchange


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


def take_body(request: requests.PreparedRequest) -> bytes:
    body = collect(chunks_of(request.body))
    is_stream = isinstance(request.body, Iterator) or hasattr(request.body, "read")
    if is_stream and not isinstance(vars(request).get("_body_position"), int):
        # requests cannot rewind this stream, and would follow a redirect with an empty body.
        vars(request).update(body=body, _body_position=None)
    return body


def attempt_request(server: str, request: Request) -> requests.PreparedRequest:
    prepared = requests.PreparedRequest()
    prepared.method, prepared.url = request.method.decode(), server + target_of(request).decode()
    headers = joined(request.fields).items()
    prepared.headers = CaseInsensitiveDict({n.decode(): v.decode("latin-1") for n, v in headers})
    prepared.headers.setdefault("user-agent", urllib3.util.SKIP_HEADER)
    prepared.body = request.body or None
    prepared.prepare_content_length(prepared.body)
    return prepared


def bounded(timeout: Any, timeout_s_max: float) -> urllib3.Timeout:
    """Returns the caller's timeouts for connecting and reading, within the attempt's own."""
    if not isinstance(timeout, urllib3.Timeout):
        pair = timeout if isinstance(timeout, tuple) else (timeout, timeout)
        if len(pair) != 2:
            raise ValueError(f"timeout must be a number or (connect, read), not {timeout}")
        timeout = urllib3.Timeout(connect=pair[0], read=pair[1])
    limited: urllib3.Timeout = timeout.clone()
    total = limited.total
    limited.total = min(total, timeout_s_max) if isinstance(total, (int, float)) else timeout_s_max
    return limited


def arose_in_connect(error: Exception) -> bool:
    """urllib3 has the same errors for TLS and proxies before and after it has sent a request."""
    frames = (frame for it in causes(error) for frame, _ in traceback.walk_tb(it.__traceback__))
    return any(frame.f_code.co_name == "connect" for frame in frames)


@contextlib.contextmanager
def attempt_errors(is_single: bool) -> Iterator[None]:
    """If the caller has made urllib3 retry, its last failure says nothing about earlier ones."""
    try:
        yield
    except (requests.exceptions.InvalidURL, requests.exceptions.InvalidSchema) as error:
        raise no_response("connect", error) from error  # The proxy's URL is unusable.
    except (requests.Timeout, urllib3.exceptions.ReadTimeoutError) as error:
        raise no_response("timed-out", error, is_single and arose_in_connect(error)) from error
    except (requests.RequestException, urllib3.exceptions.HTTPError) as error:
        code = "connect" if is_single and arose_in_connect(error) else "connection-broken"
        raise no_response(code, error) from error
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
