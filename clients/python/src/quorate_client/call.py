"""Verifies a call that a Quorate service has made. docs/reference/proof.md explains every step."""

from __future__ import annotations

import ipaddress
import re
import time
from dataclasses import dataclass
from urllib.parse import unquote_to_bytes

from .verifier import (
    NEVER_PASSES,
    Headers,
    NotVerified,
    Policy,
    Proof,
    Request,
    Response,
    Verdict,
    byte_sequence,
    coverage_of,
    named_epoch,
    need,
    parse_request,
    parse_response,
    present,
    required,
    single,
    smallest_group,
    verify_in_part,
)

AGE_MS_MAX, BODY_BYTES_MAX = 300_000, 1 << 20
FETCH = re.compile(rb"GET /\.well-known/quorate/outbox/([a-z0-9_-]{1,32})/([\w-]{22,64})")
CALL = re.compile(rb"(GET|HEAD|POST|PUT|PATCH|DELETE) (/[^?]*)(\?.*)?")
URL = re.compile(rb"(?i)(https?://(?:[\w.-]+|\[([\da-f:.]+)\])(?::(\d+))?)(/[\w/.~:@-]*)?")
RESERVED = b"content-type", b"idempotency-key", b"call-proof"
ABOUT_BODY = b"content-type", b"content-encoding", b"content-range"


@dataclass
class ProvenCall:
    """A call that a quorum of the calling service has certified."""

    origin: str  # of the caller's log; with groups, it ends in the group's name
    destination: str
    id: str  # Execute each origin's ID only once.
    fields: Headers  # The sending replica alone has chosen all other headers.
    verdict: Verdict  # on the fetch

    def owns(self, tenant: str) -> bool:
        """Returns whether the certifying group owns this decoded tenant."""
        group = "".join(self.origin.split("/")[4:])
        return smallest_group(tenant.encode()).startswith(group.encode())


def verify_call(policy: Policy, call: Request, to: str, now: float | None = None) -> ProvenCall:
    """Checks that the policy's service has made this call to `to`, at most 5 minutes before `now`.

    `now` is in Unix milliseconds. Of a chain, only the newest policies count. A `to` that no
    destination can have raises ValueError.
    """
    server, prefix = split_destination(to)
    part, fetch, response = read_proof(policy, call)
    verdict = verify_in_part(part, fetch, response)
    source = FETCH.fullmatch(b"%s %s" % (fetch.method, fetch.path))
    name = present(source, *differs("source than the outbox"))
    need(fetch.query == b"?to=" + server + prefix, *differs("destination"))
    proven = described_call(response)
    need(call.method == proven.method, *differs("method"))
    target = (call.path, call.query or b"?")
    need(target == (prefix + proven.path, proven.query), *differs("target"))
    for header in [*dict(proven.fields), *ABOUT_BODY]:
        is_equal = single(call.fields, header) == single(proven.fields, header)
        need(is_equal, *differs(f"header `{header.decode()}`"))
    age_ms = (time.time() * 1000 if now is None else now) - verdict.time
    need(age_ms <= AGE_MS_MAX, "too-old", "the call's proof is more than 5 minutes old")
    destination, call_id = (it.decode() for it in name.groups())
    return ProvenCall(part.origin.decode(), destination, call_id, proven.fields, verdict)


def is_policy_behind(policy: Policy, call: Request) -> bool:
    """Returns whether a refused call claims a later epoch than the policy's. Answer it with 503."""
    try:
        part, _, response = read_proof(policy, call)
    except NotVerified:
        return False
    return named_epoch(response) > (part.epoch or 0)


def read_proof(policy: Policy, call: Request) -> tuple[Policy, Request, Response]:
    """Returns the policy that the proof's head names, and the unverified exchange."""
    saved = byte_sequence(required(call.fields, b"call-proof")) or b""
    heads = saved.split(b"\r\n\r\n", 2)
    # Otherwise a sender could move the start of the body into the proof.
    need(heads[2:] == [b""], "field-malformed", "the header `call-proof` is malformed")
    fetch = parse_request(heads[0] + b"\r\n\r\n")
    response = parse_response(heads[1] + b"\r\n\r\n" + call.body, fetch.method)
    # A fetch has no tenant, so any group may have certified it.
    part = policy.newest.for_origin(Proof(required(response.fields, b"quorate-proof")).origin)
    return present(part, "origin-differs", "the head belongs to another log"), fetch, response


def described_call(response: Response) -> Request:
    """Returns the call that a verified response describes (rule `agreed-destinations`)."""
    invalid = differs("form")
    # Anybody can add headers that the exchange does not cover.
    names = [b"content-type", *coverage_of(response)[1]]
    covered = {it: value for it in names if (value := single(response.fields, it)) is not None}
    method, path, query = present(CALL.fullmatch(covered.get(b"call", b"")), *invalid).groups(b"?")
    need(response.status == 200 and len(response.body) <= BODY_BYTES_MAX, *invalid)
    need(not is_ambiguous(path) and not re.search(rb'[\t "#<>\\`]', path + query), *invalid)
    fields = []
    for name, value in covered.items():
        if name == b"content-type":
            fields.append((name, value))
        elif name.startswith(b"call-header-"):
            sent = name.removeprefix(b"call-header-")
            passes = re.fullmatch(rb"[a-z][a-z0-9-]*", sent) and not NEVER_PASSES.fullmatch(sent)
            need(passes and sent not in RESERVED, *invalid)
            fields.append((sent, value))
    return Request(method, path, query, fields, response.body)


def split_destination(to: str) -> tuple[bytes, bytes]:
    """Returns the scheme and authority in lower case, and the path without a trailing slash."""
    url = URL.fullmatch(to.rstrip("/").encode()) if len(to) <= 1024 else None
    if url is None or int(url[3] or 0) > 65535 or is_ambiguous(url[4] or b""):
        raise ValueError("`to` must be an http:// or https:// URL with a plain path, and no query")
    if url[2]:
        ipaddress.IPv6Address(url[2].decode())
    return url[1].lower(), url[4] or b""


def is_ambiguous(path: bytes) -> bool:
    """Returns whether servers may disagree about which segments a path has."""
    decoded = unquote_to_bytes(path)
    parameters = b";".join(it.partition(b";")[2] for it in path.split(b"/"))
    return bool(
        re.search(rb"^[/\\][/\\;]|[\x00-\x1f\x7f?#]|[/\\]\.\.?([/\\;]|$)", decoded)
        or re.search(rb"[/\\]", unquote_to_bytes(parameters))
    )


def differs(part: str) -> tuple[str, str]:
    return "call-differs", f"the proof is for a call with another {part}"
