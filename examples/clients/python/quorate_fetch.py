# mypy: disable-error-code="no-untyped-call"
"""Sends requests to gateways or sequencers, and verifies the responses.

    verdict, response = fetch_verified(url, policy)  # always a quorum's proof

    exchange = send(url, policy, also=[standby])  # may be only a sequencer's promise
    if not exchange.verdict.verified:
        exchange = fetch_final(exchange, policy)

A function raises NotVerified for a response that must not be trusted, and Refused for a refusal.
If there is no response, it raises OSError or http.client.HTTPException.
"""

from __future__ import annotations

import http.client
import json
import re
import time
import urllib.parse
import uuid
from collections.abc import Sequence
from dataclasses import dataclass, replace

from quorate_receipt import Promise, members_of, verify_receipt, wrapped
from quorate_verify import NotVerified, Policy, Request, Response, Verdict, every, verify

Headers = Sequence[tuple[bytes, bytes]]

MAX_TIME_S = 30.0
ATTEMPT_S = 15.0
PAUSE_S = 0.1
NOT_LEADING = "layer2-not-leading"
NOT_FINAL = "layer2-not-final"
ANSWER_PATH = re.compile(rb"/\.well-known/quorate-layer2/answer/[0-9a-f]{32}")
STILL_FORCED = b'{"state":"forced"}\n'
NO_RESPONSE = (OSError, http.client.HTTPException)


class Refused(Exception):
    """A gateway or sequencer refused the request. The refusal has no proof."""

    def __init__(self, message: str, status: int = 0, code: str = "", retry_after_s: int = 0):
        super().__init__(message)
        self.status, self.code, self.retry_after_s = status, code, retry_after_s


@dataclass
class Exchange:
    """A request, its response, and who signed them. `verdict.verified` is False for a promise."""

    verdict: Verdict | Promise
    request: Request
    response: Response
    servers: list[str]  # the servers that were given, starting with the one that responded

    @property
    def forced(self) -> str | None:
        """The path of the response, if the replicas have only queued the request."""
        location = b"".join(every(self.response.fields, b"location"))
        is_queued = self.response.status == 202 and not has_receipt(self.response)
        return location.decode() if is_queued and ANSWER_PATH.fullmatch(location) else None


def send(
    url: str, policy: Policy, method: str = "GET", fields: Headers = (), body: bytes = b"",
    max_age: float | None = None, *, also: Sequence[str] = (), wait: str = "soft",
    max_time: float | None = None,
) -> Exchange:
    """Sends a request as `quorate curl` does. The verdict may be a Promise, unless wait="final".

    `also` are other servers of the service. All attempts use one `Idempotency-Key`. On a chain with
    layer 2, they go on for `max_time` seconds while no sequencer leads.
    """
    request = prepare(url, method, fields, body, wait)
    if max_time is None:
        max_time = MAX_TIME_S + 4 * (len(body) >> 20)
    exchange = fail_over([url, *also], policy, request, max_time)
    if max_age is not None and time.time() - exchange.verdict.time / 1000 > max_age:
        agreed = time.ctime(exchange.verdict.time / 1000)
        raise NotVerified("too-old", f"the response is too old: it is from {agreed}")
    return exchange


def fetch_verified(
    url: str, policy: Policy, method: str = "GET", fields: Headers = (), body: bytes = b"",
    max_age: float | None = None, *, also: Sequence[str] = (), max_time: float | None = None,
) -> tuple[Verdict, Response]:
    """Like `send`, but never accepts a promise. Returns the verdict and the response."""
    wait = "final" if members_of(policy.text) else "soft"
    sent = send(url, policy, method, fields, body, max_age, also=also, wait=wait, max_time=max_time)
    assert isinstance(sent.verdict, Verdict)
    return sent.verdict, sent.response


def fetch_final(exchange: Exchange, policy: Policy, max_time: float = MAX_TIME_S) -> Exchange:
    """Waits for the final receipt of a promise, and checks it against the same exchange.

    If the promise became void and the request got another response, the code is `receipt-other`.
    """
    if not isinstance(exchange.verdict, Promise):
        return exchange
    path = f"/.well-known/quorate/receipt/{exchange.verdict.receipt}".encode()
    deadline, usable = time.monotonic() + max_time, list(exchange.servers)
    rejected: list[Exception] = []
    while True:
        is_pending, errors = False, []
        for server in list(usable):
            try:
                page = ask(server, Request(b"GET", path, b"?", []), timeout_until(deadline))
                if page.status == 202:
                    is_pending = True
                    continue
                if page.status != 200:
                    raise refusal(page.status, "answer-unexpected", "this is not a receipt")
                headers = [*exchange.response.fields, (b"quorate-final", wrapped(page.body))]
                response = replace(exchange.response, fields=headers)
                verdict = verify_receipt(policy, exchange.request, response)
                return replace(exchange, verdict=verdict, response=response)
            except NotVerified as error:
                # One Byzantine sequencer must not hide the other's valid receipt.
                rejected.append(error)
                usable.remove(server)
            except (Refused, *NO_RESPONSE) as error:
                errors.append(error)
        if not is_pending:
            raise max([*errors, *rejected], key=relevance)
        if time.monotonic() + PAUSE_S >= deadline:
            late = refusal(504, NOT_FINAL, "the final receipt is not ready")
            raise rejected[0] if rejected else late
        time.sleep(PAUSE_S)


def fetch_forced(exchange: Exchange, policy: Policy, max_time: float = MAX_TIME_S) -> Exchange:
    """Waits for the proven response to a forced request. Any other exchange is returned as is."""
    path = exchange.forced
    if path is None:
        return exchange
    deadline = time.monotonic() + max_time
    while True:
        # Each poll needs a new key, because a retry would get the first poll's response.
        request = prepare(path, "GET", (), b"", "soft")
        answer = fail_over(exchange.servers, policy, request, deadline - time.monotonic(), True)
        if (answer.response.status, answer.response.body) != (202, STILL_FORCED):
            return answer
        if time.monotonic() + PAUSE_S >= deadline:
            raise refusal(504, NOT_FINAL, f"the forced request still waits; fetch {path} later")
        time.sleep(PAUSE_S)


def prepare(url: str, method: str, fields: Headers, body: bytes, wait: str) -> Request:
    """Builds a request that no older response can match."""
    if wait not in ("soft", "final"):
        raise ValueError(f"wait must be soft or final, not {wait}")
    parts = urllib.parse.urlsplit(url)
    given = {name.lower() for name, _ in fields}
    defaults = [(b"Idempotency-Key", b'"%s"' % str(uuid.uuid4()).encode())]
    defaults += [(b"Accept", b"*/*"), (b"Prefer", b"proof=inline")]
    headers = [*fields, *((name, value) for name, value in defaults if name.lower() not in given)]
    if wait == "final":
        prefer = b", ".join([*every(headers, b"prefer"), b"proof=final, wait=final"])
        headers = [it for it in headers if it[0].lower() != b"prefer"] + [(b"Prefer", prefer)]
    path, query = (parts.path or "/").encode("ascii"), b"?" + parts.query.encode("ascii")
    return Request(method.encode("ascii"), path, query, headers, body)


def fail_over(
    servers: list[str], policy: Policy, request: Request, max_time: float, base_only: bool = False
) -> Exchange:
    """Tries the servers until a response verifies. With `base_only`, no receipt counts."""
    has_layer2 = bool(members_of(policy.text))
    deadline, usable = time.monotonic() + max_time, list(servers)
    # A request that is sent only once may take all the time.
    is_retried = has_layer2 or len(servers) > 1
    errors: list[Exception] = []
    while True:
        waits: dict[str, Exception] = {}
        for server in list(usable):
            if errors and time.monotonic() >= deadline:
                break
            try:
                timeout = timeout_until(deadline, len(request.body)) if is_retried else max_time
                response = ask(server, request, max(PAUSE_S, timeout))
                if has_layer2 and is_from_front_end(response):
                    raise refusal(response.status, "front-end", "a proxy sent this error")
                verdict, sent = check(policy, request, response, has_layer2 and not base_only)
                others = [other for other in servers if other != server]
                return Exchange(verdict, sent, response, [server, *others])
            except (NotVerified, Refused, *NO_RESPONSE) as error:
                errors.append(error)
                if is_temporary(error):
                    waits[server] = error
        if len(waits) < len(servers):
            # The leader has given its answer, so its standby is not about to take over.
            waits = {at: it for at, it in waits.items() if getattr(it, "code", "") != NOT_LEADING}
        usable = list(waits)
        is_down = len(usable) == 1 and isinstance(waits[usable[0]], ConnectionRefusedError)
        pause = min(map(pause_after, waits.values()), default=0.0)
        if not has_layer2 or not usable or is_down or time.monotonic() + pause >= deadline:
            raise max(reversed(errors), key=relevance)
        time.sleep(pause)


def check(
    policy: Policy, request: Request, response: Response, allows_receipt: bool
) -> tuple[Verdict | Promise, Request]:
    """Verifies a proof or a receipt. Also returns the request as it is covered."""
    verifier = verify_receipt if allows_receipt and has_receipt(response) else verify
    try:
        verdict = verifier(policy, request, response)
    except NotVerified as error:
        # A retry gets the first response, which covers the key in the form of the first attempt.
        request = with_other_key_form(request)
        try:
            verdict = verifier(policy, request, response)
        except NotVerified:
            raise error from None
    prefer = b",".join(every(request.fields, b"prefer"))
    waits = re.search(rb'(^|,)\s*(?i:proof|wait)\s*=\s*"?final"?\s*($|[,;])', prefer)
    if waits and not verdict.verified:
        message = "the response has only a soft receipt, but the request asked for a final one"
        raise NotVerified(NOT_FINAL, message)
    return verdict, request


def with_other_key_form(request: Request) -> Request:
    """Adds or removes the quotes of the request's idempotency key."""

    def other(key: bytes) -> bytes:
        match = re.fullmatch(rb'("?)([!#-\[\]-~]+)\1', key)
        return key if not match else match[2] if match[1] else b'"%s"' % key

    headers = [(n, other(v) if n.lower() == b"idempotency-key" else v) for n, v in request.fields]
    return replace(request, fields=headers)


def ask(url: str, request: Request, timeout: float = 30) -> Response:
    """Sends the request unchanged, and returns the unverified response."""
    parts = urllib.parse.urlsplit(url)
    connection_types = {"http": http.client.HTTPConnection, "https": http.client.HTTPSConnection}
    if parts.scheme not in connection_types:
        raise ValueError(f"not an http or https URL: {url}")
    connection = connection_types[parts.scheme](parts.netloc, timeout=timeout)
    try:
        target = request.path + (request.query if request.query != b"?" else b"")
        method = request.method.decode("ascii")
        connection.putrequest(method, target.decode("ascii"), skip_accept_encoding=True)
        for name, value in request.fields:
            connection.putheader(name, value)
        connection.putheader("Content-Length", str(len(request.body)))
        connection.endheaders(request.body)
        received = connection.getresponse()
        fields = [(n.encode("latin-1"), v.encode("latin-1")) for n, v in received.getheaders()]
        response = Response(received.status, fields, received.read())
    finally:
        connection.close()
    if is_refusal(response):
        problem, after = json.loads(response.body), received.getheader("retry-after", "")
        seconds = int(after) if re.fullmatch("[0-9]{1,9}", after) else 0
        raise refusal(response.status, str(problem.get("code")), problem.get("detail"), seconds)
    return response


def is_refusal(response: Response) -> bool:
    """Returns whether the response is a problem document that is marked as unproven."""
    names = {name.lower(): value for name, value in response.fields}
    is_signed = b"quorate-index" in names or has_receipt(response)
    if names.get(b"content-type") != b"application/problem+json" or is_signed:
        return False
    try:
        return json.loads(response.body).get("proven") is False
    except (ValueError, AttributeError):
        return False


def refusal(status: int, code: str, detail: object, retry_after_s: int = 0) -> Refused:
    return Refused(f"[{code}]: {status}, {detail}", status, code, retry_after_s)


def has_receipt(response: Response) -> bool:
    return any(name.lower() in (b"quorate-soft", b"quorate-final") for name, _ in response.fields)


def is_from_front_end(response: Response) -> bool:
    is_ours = any(name.lower().startswith(b"quorate-") for name, _ in response.fields)
    return response.status >= 400 and not is_ours


def is_temporary(error: Exception) -> bool:
    """Returns whether a later attempt at the same server may succeed."""
    if not isinstance(error, Refused):
        # An untrusted certificate is both an OSError and a ValueError.
        return not isinstance(error, (NotVerified, ValueError))
    if error.code == "front-end":
        return error.status in (408, 429) or error.status >= 500
    return error.status in (409, 429, 503, 504)


def pause_after(error: Exception) -> float:
    # A standby's `Retry-After` has whole seconds, which would lengthen every failover.
    is_busy = isinstance(error, Refused) and error.code != NOT_LEADING
    return max(PAUSE_S, getattr(error, "retry_after_s", 0) if is_busy else 0)


def relevance(error: Exception) -> int:
    """Ranks errors, so that a standby's refusal does not hide what the leader did."""
    if not isinstance(error, Refused):
        return 4 if isinstance(error, NotVerified) else 0
    return 1 if error.code == NOT_LEADING else 2 if is_temporary(error) else 3


def timeout_until(deadline: float, body_bytes: int = 0) -> float:
    return max(PAUSE_S, min(ATTEMPT_S + 2 * (body_bytes >> 20), deadline - time.monotonic()))
