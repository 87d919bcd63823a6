"""Brings a request into the form in which it is sent and verified."""

from __future__ import annotations

import re
import secrets
import threading
import urllib.parse
from collections.abc import Iterable
from contextlib import AbstractContextManager
from dataclasses import dataclass, field, replace

from .body import bytes_of
from .errors import READ_MALFORMED, UNWRITABLE, Unsendable, reporting_key
from .read import Freshness
from .verifier import (
    READ,
    READS,
    TOKEN,
    Headers,
    NotVerified,
    Request,
    Response,
    covered,
    every,
    is_within,
    joined,
    request_lines,
    sha256,
)

SECRET_PREFIX = b"secret-"
KEY_HEADER = b"idempotency-key"
BODY_BYTES_MAX = 33 << 20
REDIRECTS_MAX = 1024
NEVER_REPEATED = b"authorization", b"content-type", KEY_HEADER
# Each attempt frames the body itself, and a compressed response cannot be verified.
REPLACED = b"accept-encoding", b"content-length", b"expect", b"transfer-encoding"


def origin_of(url: str) -> str:
    """Returns `scheme://host:port` in one spelling, so that origins can be compared."""
    try:
        parts = urllib.parse.urlsplit(url)
        host, port = parts.hostname, parts.port
    except ValueError as error:
        raise Unsendable("url-authority", f"the URL has an invalid host or port: {error}") from None
    if parts.scheme not in ("http", "https"):
        raise Unsendable("url-scheme", f"not an http or https URL: {url}")
    if not host:
        raise Unsendable("url-authority", f"the URL has no host: {url}")
    host = f"[{host}]" if ":" in host else host
    is_default = port in (None, 443 if parts.scheme == "https" else 80)
    return f"{parts.scheme}://{host}" + ("" if is_default else f":{port}")


def target_of(request: Request) -> bytes:
    return request.path + (b"" if request.query == b"?" else request.query)


def collect(chunks: Iterable[bytes]) -> bytes:
    """Reads a streamed body into memory, because each attempt sends it and a digest covers it."""
    body = bytearray()
    for chunk in chunks:
        append(body, chunk)
    return bytes(body)


def append(body: bytearray, chunk: bytes) -> None:
    chunk = bytes_of(chunk)
    if len(body) + len(chunk) > BODY_BYTES_MAX:
        raise Unsendable("body-too-large", f"the body has more than {BODY_BYTES_MAX} bytes")
    body += chunk


def from_library(method: bytes, target: bytes, fields: Headers, body: bytes) -> Request:
    """Builds a request from a library's parts. It refuses one that no proof could cover.

    Otherwise the service would execute the request, and only then would verification fail.
    """
    for name, value in fields:
        if not TOKEN.fullmatch(name) or re.search(rb"[\x00-\x08\x0a-\x1f\x7f]", value):
            raise Unsendable(UNWRITABLE, f"the header {name!r} is not valid in HTTP")
    for name in NEVER_REPEATED:
        if len(every(fields, name)) > 1:
            raise Unsendable("field-repeated", f"the header `{name.decode()}` is repeated")
    if len(every(fields, READ)) > 1:
        raise Unsendable(*READ_MALFORMED)
    # The gateway would join repeated headers, and the proof covers only the joined form.
    headers = {name: value for name, value in joined(fields).items() if name not in REPLACED}
    if b"cookie" in headers:
        headers[b"cookie"] = b"; ".join(every(fields, b"cookie"))
    headers[b"accept-encoding"] = b"identity"
    path, _, query = target.partition(b"?")
    request = Request(method, path, b"?" + query, list(headers.items()), body)
    try:
        for name, value in request_lines(request, b"", []):
            covered(name.split(b'"')[1], value)
    except NotVerified as error:
        raise Unsendable(error.code, error.message) from None
    return request


def key_of(request: Request) -> bytes | None:
    return next(iter(every(request.fields, KEY_HEADER)), None)


def with_header(request: Request, name: bytes, value: bytes) -> Request:
    others = [header for header in request.fields if header[0].lower() != name.lower()]
    return replace(request, fields=[*others, (name, value)])


def with_key(request: Request) -> Request:
    """Adds an idempotency key of 128 random bits, unless the request has a key."""
    if key_of(request) is not None:
        return request
    return with_header(request, b"Idempotency-Key", new_key())


def new_key() -> bytes:
    """The prefix tells gateways that only this client can know the key."""
    return b'"%s%s"' % (SECRET_PREFIX, secrets.token_hex(16).encode())


def with_other_key_form(request: Request) -> Request:
    """Adds or removes the quotes of the request's idempotency key."""

    def other(key: bytes) -> bytes:
        match = re.fullmatch(rb'("?)([!#-\[\]-~]+)\1', key.strip(b" \t"))
        return key if not match else match[2] if match[1] else b'"%s"' % match[2]

    headers = [(n, other(v) if n.lower() == KEY_HEADER else v) for n, v in request.fields]
    return replace(request, fields=headers)


def waits_for_final(request: Request) -> bool:
    prefer = b",".join(every(request.fields, b"prefer"))
    return bool(re.search(rb'(^|,)\s*(?i:proof|wait)\s*=\s*"?final"?\s*($|[,;])', prefer))


def with_wait(request: Request, wait: str) -> Request:
    """Asks a sequencer to wait for the final receipt, if `wait` is `final`."""
    check_wait(wait)
    if wait == "soft":
        return request
    # A front end may drop either form.
    prefer = b", ".join([*every(request.fields, b"prefer"), b"proof=final, wait=final"])
    return with_header(request, b"Prefer", prefer)


def check_wait(wait: str) -> None:
    if wait not in ("soft", "final"):
        raise ValueError(f"wait must be soft or final, not {wait}")


@dataclass(frozen=True)
class Redirect:
    """Links the request that follows a redirect to the first request of its chain."""

    key: bytes = field(repr=False)  # of the first request
    first: tuple[bytes, bytes]  # its method and target
    target: bytes  # of the next request, without percent-encoding
    origin: bytes = b""  # of the group that answered the first request
    allows_after: bool = False  # whether the redirect itself came from an `after` read

    @classmethod
    def after(
        cls, previous: Redirect | None, key: bytes, request: Request, response: Response,
        origin: bytes = b"", allows_after: bool = False,
    ) -> Redirect | None:
        """Starts or continues a chain, if the response is a redirect."""
        location = every(response.fields, b"location")
        if not location or response.status not in (301, 302, 303, 307, 308):
            return None
        try:
            parts = urllib.parse.urlsplit(urllib.parse.urljoin(target_of(request), location[0]))
        except ValueError:
            return None
        target = (parts.path or b"/") + (b"?" + parts.query if parts.query else b"")
        first = previous.first if previous else (request.method, target_of(request))
        origin = previous.origin if previous else origin
        return cls(key, first, urllib.parse.unquote_to_bytes(target), origin, allows_after)

    def leads_to(self, request: Request) -> bool:
        line = request.method, target_of(request)
        return line != self.first and urllib.parse.unquote_to_bytes(line[1]) == self.target

    def is_followed_by(self, copy: Request) -> bool:
        """Tells a library's next request apart from the first one, which a caller may resend."""
        if copy.method not in READS:
            return key_of(copy) in (None, self.key) and self.leads_to(copy)
        # A library may spell the target differently, and a chain may return to its start.
        line = copy.method, target_of(copy)
        return line != self.first or urllib.parse.unquote_to_bytes(line[1]) == self.target

    def freshness(self, asked: Freshness, origin: bytes) -> Freshness:
        """Adapts the caller's demand to the next request, which the group `origin` answers."""
        if asked.kind is None:
            return asked
        if not is_within(origin, self.origin):
            # Only its halves continue a group's entries, so the floor means nothing elsewhere.
            return Freshness(b"current")
        # An ordered request may have written, and an `after` read could miss that.
        return asked if self.allows_after else replace(asked, kind=b"current")

    def rekeyed(self, request: Request) -> Request:
        if request.method in READS:
            # A gateway that foresees the key could order this read before the write.
            return with_header(request, b"Idempotency-Key", new_key())
        # A retry with the first key must arrive at the same key here.
        first = self.key.strip(b'"')
        parts = b"quorate-redirect/1", first, request.method, target_of(request)
        derived = sha256(b"\n".join(parts))[:16].hex().encode()
        prefix = SECRET_PREFIX if first.startswith(SECRET_PREFIX) else b""
        return with_header(request, b"Idempotency-Key", b'"%s%s"' % (prefix, derived))


def preparing(own_key: str | bytes | None, after: Redirect | None) -> AbstractContextManager[None]:
    """Reports the key in the errors that arise while a driver reads a library's request."""
    key = own_key.encode("latin-1", "replace") if isinstance(own_key, str) else own_key
    return reporting_key(after.key if after else key, after is not None)


class Redirects:
    """Recognises a redirected request by its idempotency key, if the caller chose the first one.

    Libraries copy the caller's headers to the next request, and a service refuses a reused key.
    """

    def __init__(self) -> None:
        self.lock = threading.Lock()
        self.chains: dict[bytes, Redirect] = {}  # by the caller's key

    def __reduce__(self) -> tuple[object, ...]:
        with self.lock:
            return Redirects, (), {"chains": dict(self.chains)}

    def record(self, redirect: Redirect) -> None:
        with self.lock:
            self.chains.pop(redirect.key, None)
            self.chains[redirect.key] = redirect
            if len(self.chains) > REDIRECTS_MAX:
                del self.chains[next(iter(self.chains))]

    def leading_to(self, request: Request) -> Redirect | None:
        redirect = self.chains.get(key_of(request) or b"")
        return redirect if redirect and redirect.leads_to(request) else None


def page(name: str) -> Request:
    path = f"/.well-known/quorate/{name}".encode()
    return Request(b"GET", path, b"?", [(b"Accept-Encoding", b"identity")])
