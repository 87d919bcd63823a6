"""Sends requests to gateways or sequencers with the standard library, and verifies the responses.

    verdict, response = fetch_verified(url, policy)  # always a quorum's proof

    exchange = send(url, policy, also=[standby])  # may be only a sequencer's promise
    if not exchange.verdict.verified:
        exchange = fetch_final(exchange, policy)

A function raises NotVerified for a response that must not be trusted, and Refused for a refusal.
If there is no response, it raises OSError or http.client.HTTPException.
"""

from __future__ import annotations

import contextlib
import http.client
import socket
import urllib.parse
from collections.abc import Iterator, Sequence

from . import blocking
from .answer import Exchange, is_refusal, refusal_in
from .body import chunks_of
from .errors import UNWRITABLE, NoResponse, Unsendable, also_a, no_response, report, was_unsent
from .request import (
    KEY_HEADER,
    collect,
    key_of,
    origin_of,
    preparing,
    target_of,
    with_key,
    with_wait,
)
from .service import MAX_TIME_S, Service
from .steps import Download, Send, Steps, perform
from .verifier import ORDER, Policy, Request, Response, Verdict, every

Headers = Sequence[tuple[bytes, bytes]]

NO_RESPONSE = (OSError, http.client.HTTPException)
INLINE_WITNESSES_MAX = 10


def send(
    url: str, policy: Policy, method: str = "GET", fields: Headers = (), body: bytes = b"",
    max_age: float | None = None, *, also: Sequence[str] = (), wait: str = "soft",
    max_time: float | None = None, incidental: Sequence[str] = (),
    accept_first_answer: bool = False, read: str | None = None,
) -> Exchange:
    """Sends a request as `quorate curl` does. The verdict may be a Promise, unless wait="final".

    `also` are other servers of the service. All attempts of a write use one `Idempotency-Key`. They
    take at most `max_time` seconds together. `Service` explains the other options.
    """
    with standard_errors():
        service = Service(
            policy, [url, *also], wait=wait, max_age=max_age, max_time=max_time,
            incidental=incidental, accept_first_answer=accept_first_answer, read=read,
        )
        with preparing(next(iter(every(list(fields), KEY_HEADER)), None), None):
            body = body if isinstance(body, bytes) else collect(chunks_of(body))
            request = prepare(url, method, fields, body, "soft", service.policy)
    return run(service.send([url, *also], request, not every(list(fields), KEY_HEADER)))


def fetch_verified(
    url: str, policy: Policy, method: str = "GET", fields: Headers = (), body: bytes = b"",
    max_age: float | None = None, *, also: Sequence[str] = (), max_time: float | None = None,
    incidental: Sequence[str] = (), accept_first_answer: bool = False, read: str | None = None,
) -> tuple[Verdict, Response]:
    """Like `send`, but never accepts a promise. The response has only proven headers."""
    sent = send(
        url, policy, method, fields, body, max_age, also=also, wait="final", max_time=max_time,
        incidental=incidental, accept_first_answer=accept_first_answer, read=read,
    )
    assert isinstance(sent.verdict, Verdict)
    return sent.verdict, sent.proven_response()


def fetch_final(exchange: Exchange, policy: Policy, max_time: float = MAX_TIME_S) -> Exchange:
    """Waits for the final receipt of a promise, and checks it against the same exchange.

    If the promise became void and the request got another response, the code is `receipt-other`.
    """
    return run(Service(policy, exchange.servers).fetch_final(exchange, max_time))


def fetch_forced(
    exchange: Exchange, policy: Policy, max_time: float = MAX_TIME_S, *,
    incidental: Sequence[str] = (),
) -> Exchange:
    """Waits for the proven response to a forced request. Any other exchange is returned as is."""
    service = Service(policy, exchange.servers, incidental=incidental)
    return run(service.fetch_forced(exchange, max_time))


def prepare(
    url: str, method: str, fields: Headers, body: bytes, wait: str, policy: Policy | None = None
) -> Request:
    """Builds a request that no older response can match."""
    parts, headers = urllib.parse.urlsplit(url), list(fields)
    defaults = [(b"Accept", b"*/*")]
    if policy is None or prefers_inline(policy):
        defaults.append((b"Prefer", b"proof=inline"))
    for name, value in defaults:
        if not every(headers, name.lower()):
            headers.append((name, value))
    path, query = (parts.path or "/").encode("ascii"), b"?" + parts.query.encode("ascii")
    return with_wait(with_key(Request(method.encode("ascii"), path, query, headers, body)), wait)


def prefers_inline(policy: Policy) -> bool:
    """Front ends refuse a large quorum's proof as a header, but a link names no group."""
    part = policy.parts[0]
    has_several_groups = part.group_name not in (None, b"g", ORDER)
    return has_several_groups or len(part.cosigners) <= INLINE_WITNESSES_MAX


def fail_over(
    servers: list[str], policy: Policy, request: Request, max_time: float, base_only: bool = False
) -> Exchange:
    """Tries the servers until a response verifies. With `base_only`, no receipt counts."""
    service = Service(policy, servers)
    return run(service.fail_over(servers, request, service.deadline(max_time), base_only))


def ask(url: str, request: Request, timeout: float = 30) -> Response:
    """Sends the request unchanged, and returns the unverified response."""
    step = Send(url, request, timeout, timeout, 33 << 20)
    with standard_errors():
        try:
            response = blocking.run(perform(step), transmit)
            if is_refusal(response) and (refused := refusal_in(response)):
                raise refused
        except BaseException as error:
            report(error, key_of(request), not was_unsent(error))
            raise
    return response


def run(steps: Steps[Exchange]) -> Exchange:
    with standard_errors():
        return blocking.run(steps, transmit)


@contextlib.contextmanager
def standard_errors() -> Iterator[None]:
    try:
        yield
    except Unsendable as error:
        raise also_a(ValueError, error) from error.__cause__
    except NoResponse as error:
        cause = error.__cause__
        if isinstance(cause, NO_RESPONSE):
            # The standard library's errors have attributes that callers read, such as `errno`.
            vars(cause).update(
                code=error.code, idempotency_key=error.idempotency_key,
                may_have_executed=error.may_have_executed,
            )
            raise cause from None
        raise also_a(socket.timeout if error.code == "timed-out" else OSError, error) from None


def transmit(step: Send, download: Download) -> Response:
    scheme, _, authority = origin_of(step.server).partition("://")
    kind = http.client.HTTPSConnection if scheme == "https" else http.client.HTTPConnection
    request, code = step.request, "connect"
    try:
        with contextlib.closing(kind(authority, timeout=step.timeout_s_max)) as connection:
            write_head(connection, request)
            connection.connect()
            code = "connection-broken"
            connection.endheaders(request.body)
            with connection.getresponse() as received:
                while chunk := received.read1(1 << 16):
                    download.add(chunk)
                if received.length:
                    raise http.client.IncompleteRead(bytes(download.body), received.length)
    except NO_RESPONSE as error:
        is_timeout = isinstance(error, socket.timeout)
        raise no_response("timed-out" if is_timeout else code, error, code == "connect") from error
    fields = [(n.encode("latin-1"), v.encode("latin-1")) for n, v in received.getheaders()]
    return Response(received.status, fields, bytes(download.body))


def write_head(connection: http.client.HTTPConnection, request: Request) -> None:
    try:
        method, target = request.method.decode("ascii"), target_of(request).decode("ascii")
        has_host = bool(every(request.fields, b"host"))
        connection.putrequest(method, target, skip_host=has_host, skip_accept_encoding=True)
        for name, value in request.fields:
            connection.putheader(name.decode("ascii"), value)
        connection.putheader("Content-Length", str(len(request.body)))
    except (ValueError, http.client.InvalidURL) as error:
        raise Unsendable(UNWRITABLE, str(error)) from error
