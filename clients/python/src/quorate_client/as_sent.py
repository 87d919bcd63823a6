"""Checks that a verified response answers the request as it was sent.

`verify` shows that the headers in a request reached the service. It allows others, because a saved
request may be incomplete. A client knows all that it sent, so it also refuses a header that
somebody added, and a response that was first given to a request with other credentials.
"""

from __future__ import annotations

import fnmatch
import itertools
import re
from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass, replace

from .verifier import (
    REQUEST_FIELDS,
    SIGNER,
    TOKEN,
    Policy,
    Request,
    Response,
    binding,
    bindings_of,
    coverage_of,
    every,
    extra_headers,
    need,
    passing_headers,
)

# Proxies and libraries add these headers, or change them between attempts.
INCIDENTAL = (
    "forwarded", "forward-nonce-*", "user-agent", "x-request-id", "x-correlation-id",
    "x-amzn-trace-id", "x-cloud-trace-context", "x-b3-*", "cf-ray", "cf-visitor",
    "cf-connecting-ip", "cf-ipcountry", "x-envoy-expected-rq-timeout-ms", "*-retry-count",
    "*-attempt-count", "x-unique-id", "x-original-to",
)
INCIDENTAL_HINT = "; if that is harmless, list it in the option `incidental`"
OWN_PREFERENCE = re.compile(
    rb"[ \t]*(proof=(inline|aggregate|certificate|link|none|final)|wait=final)[ \t]*"
)
PROOF_FORMS = (
    b"",
    b"proof=inline",
    b"proof=aggregate",
    b"proof=certificate",
    b"proof=link",
    b"proof=none",
)
FINAL_FORMS = b"", b"proof=final, wait=final", b"proof=final", b"wait=final"


@dataclass(frozen=True)
class Tolerance:
    """How the executed request may differ from the one that was sent."""

    incidental: Sequence[str] = ()  # more header names, in which `*` matches any text
    accept_first_answer: bool = False

    def __post_init__(self) -> None:
        names = tuple(self.incidental)
        are_names = all(isinstance(it, str) and TOKEN.fullmatch(it.encode()) for it in names)
        if isinstance(self.incidental, str) or not are_names:
            raise ValueError(f"incidental must be a list of header names, not {self.incidental!r}")
        object.__setattr__(self, "incidental", tuple(it.lower() for it in names))

    def is_incidental(self, name: bytes) -> bool:
        text, patterns = name.decode(), (*INCIDENTAL, *self.incidental)
        return name not in REQUEST_FIELDS and any(fnmatch.fnmatchcase(text, it) for it in patterns)


def check_as_sent(
    policy: Policy, request: Request, response: Response, salt: bytes, tolerance: Tolerance
) -> None:
    """Raises NotVerified if the service saw other headers. The response must be verified."""
    bound, sent = bindings_of(response), extra_headers(request, response)
    for name in sorted({*bound, *(sent if policy.binds_headers else ())} - {SIGNER}):
        if tolerance.is_incidental(name):
            continue
        values = prefer_forms(sent.get(name, b"")) if name == b"prefer" else [sent.get(name)]
        change = "did not reach the service unchanged" if name in sent else "was added on the way"
        need(
            any(bound.get(name) == binding(salt, name, value) for value in values), "field-unbound",
            f"the request header `{name.decode()}` {change}{INCIDENTAL_HINT}",
        )
    is_repeated = covered_values(response, b"first-answer")
    need(
        tolerance.accept_first_answer or not is_repeated, "field-unbound",
        "the response has `first-answer`: a request with this key and other credentials was "
        "executed; the option `accept_first_answer` allows that for a key that you chose",
    )


def covered_values(response: Response, name: bytes) -> list[bytes]:
    """Returns the values of a response header, if `Quorate-Covers` names it."""
    return every(response.fields, name) if name in coverage_of(response)[1] else []


def service_preferences(prefer: bytes) -> bytes:
    """Removes Quorate's preferences from both ends, which is where clients and proxies add them."""
    members = prefer.split(b",")
    kept = [at for at, member in enumerate(members) if not OWN_PREFERENCE.fullmatch(member)]
    return b",".join(members[kept[0] : kept[-1] + 1]).strip(b" \t") if kept else b""


def prefer_forms(sent: bytes) -> Iterator[bytes | None]:
    """Yields the values that the proxy, or an earlier attempt, may have given to `Prefer`."""
    core = service_preferences(sent)
    if not core:
        yield None
    for parts in itertools.product((b"", b"proof=inline"), (sent, core), PROOF_FORMS, FINAL_FORMS):
        yield b", ".join(filter(None, parts))


def without_incidental(
    request: Request, response: Response, tolerance: Tolerance, salt: bytes | None = None
) -> Request:
    """Removes the incidental headers. With the salt, it keeps those that arrived unchanged."""
    bound = bindings_of(response)
    removed = {
        name for name, value in extra_headers(request, response).items()
        if tolerance.is_incidental(name)
        and (salt is None or bound.get(name) != binding(salt, name, value))
    }
    return replace(request, fields=[it for it in request.fields if it[0].lower() not in removed])


def headers_to_sign(policy: Policy, request: Request, tolerance: Tolerance) -> Iterable[bytes]:
    """Yields the names of the headers that must reach the service unchanged."""
    tenant_header = policy.tenant_rule.header if policy.tenant_rule else None
    for name, value in sorted(passing_headers(request).items()):
        passes = policy.binds_headers or name in REQUEST_FIELDS
        is_for_gateway = name == b"prefer" and not service_preferences(value)
        is_essential = passes and not is_for_gateway and not tolerance.is_incidental(name)
        if is_essential or name == tenant_header:
            yield name
