"""Verifies the response of a Quorate service. It needs `cryptography`, for Ed25519.

    policy = Policy.from_saved(open("policy.txt", "rb").read())
    request = parse_request(open("request.http", "rb").read())
    response = parse_response(open("response.http", "rb").read(), request.method)
    verdict = verify(policy, request, response)

docs/reference/proof.md explains every step. Every failure raises NotVerified, with a `code` that
`quorate explain` knows. All text is bytes, as on the wire. `fields` are HTTP headers.

This file imports nothing else from its package, so that a copy of it works alone.
"""

import base64
import binascii
import copy
import functools
import hashlib
import io
import re
import struct
import urllib.parse
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from typing import Optional, TypeVar, Union

from cryptography.exceptions import InvalidSignature
from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PublicKey

T = TypeVar("T")
Headers = list[tuple[bytes, bytes]]

REQUEST_FIELDS = [
    b"content-type", b"accept", b"accept-language", b"authorization", b"cookie", b"if-match",
    b"if-none-match", b"idempotency-key",
]
RESPONSE_FIELDS = [
    b"content-type", b"etag", b"location", b"cache-control", b"set-cookie", b"quorate-covers",
]
# These request headers never reach the service, so no digest binds them.
NEVER_PASSES = re.compile(
    rb"accept-encoding|content-(digest|encoding|length|range)|date|expect|host|signature(-input)?"
    rb"|cdn-loop|(true-|x-|x-cluster-)?client-ip|forwarded|front-end-https|via|x-(original-)?host"
    rb"|x-(original|rewrite)-url|x-real-ip|x-(url-)?scheme|baggage|traceparent|tracestate"
    rb"|connection|http2-settings|keep-alive|proxy|te|trailer|transfer-encoding|upgrade"
    rb"|(proxy|quorate|x-forwarded|access-control-request)-.*"
)
BOUND = b"bound-request-fields"
SIGNER = b"quorate-signer"
READ, READS = b"quorate-read", (b"GET", b"HEAD")
# Every client signature covers these components.
COMPONENTS = b"@method", b"@authority", b"@path", b"@query", b"content-digest", b"idempotency-key"
CERTIFICATE = b"quorate-certificate/1"
PRINTABLE = re.compile(rb"[\t -~]*")
KEY = re.compile(rb'[!#-\[\]-~]+|"([ !#-\[\]-~]|\\["\\])*"')
TOKEN = re.compile(rb"[A-Za-z0-9!#$%&'*+.^_`|~-]+")
ORIGIN = re.compile(
    rb"[!-*,-.0-@\[-~]+/quorate/[0-9a-f]{16}/(bft|hybrid|bft/order|(bft|ring)/g[01]{0,32})"
)
BUNDLE, ORDER = b"quorate-groups/1\n", b"order"
TENANT_LINE = re.compile(
    rb"1 (?:path (/(?:(?!\.\.?/)[A-Za-z0-9._~-]+/)*)\{tenant\}|header ([a-z][a-z0-9-]*))"
)
SHARED_LINE = re.compile(rb'1 (/[!"$-)+->@-~]*\*?)')
CHAIN, CHAIN_BYTES_MAX = b"quorate-policies/1\n", 16 << 20
FILE_BYTES_MAX = 3 * CHAIN_BYTES_MAX  # UTF-16 and CRLF make a saved file longer.
EPOCH_PROOF = re.compile(
    rb"end (?P<kind>next|recover|split) (?P<origin>.*)\ncertificate (?P<wire>.*)\n"
    rb"policy (?P<policy>.*)\nconfig (.*)\n(?:policy (.*)\nconfig (.*)\n)?"
)
SPLITS_MAX = 10  # This bounds how many groups a captured one can make a client follow.
CHAIN_MALFORMED = "policy-chain-malformed", (
    "the policy chain is malformed, or from a later release; an editor must not wrap, indent or "
    "pad its lines"
)
CHAIN_INVALID = "policy-chain-invalid"
LOG, COSIGNER = 1, 4
NOT_IN_LOG = "the entry is not in the log: this is not the exchange that the replicas agreed on"


class QuorateError(Exception):
    """The base of all errors. `code` is stable, and the message is for people."""

    def __init__(self, code: str, message: str) -> None:
        Exception.__init__(self, message)
        self.code, self.message = code, message
        self.idempotency_key: Optional[str] = None  # The request can be repeated with this key.
        self.may_have_executed = False  # It is False if the call sent nothing to any server.

    def __reduce__(self) -> tuple[object, ...]:
        # The default would call `__init__` with only the message.
        return blank_error, (type(self),), {**vars(self), "args": self.args}

    def __str__(self) -> str:
        return self.message


def blank_error(kind: type[Exception]) -> Exception:
    return kind.__new__(kind)


class NotVerified(QuorateError):
    """The response, or the policy, must not be trusted."""


def need(condition: object, code: str, message: str) -> None:
    """Raises NotVerified unless the condition holds."""
    if not condition:
        raise NotVerified(code, message)


def present(value: Optional[T], code: str, message: str) -> T:
    """Returns the value, or raises NotVerified if it is None."""
    if value is None:
        raise NotVerified(code, message)
    return value


@dataclass
class Request:
    """A request as it was sent. `query` starts with b"?", and is just b"?" if there is none."""

    method: bytes
    path: bytes
    query: bytes
    fields: Headers
    body: bytes = b""


@dataclass
class Response:
    """A response as it was received."""

    status: int
    fields: Headers
    body: bytes = b""


@dataclass
class Verdict:
    """A quorum signed the response. `str` gives the line that `quorate verify` prints."""

    signers: int
    replicas: int
    names: list[str]  # of the cosigners
    index: int
    epoch: int
    time: int  # in Unix milliseconds
    state: bytes
    size: int
    root: bytes
    fresh: bool  # The request had an idempotency key, so the response is not to an older request.
    development: bool  # The policy's keys protect nothing.
    place: Optional[int] = None  # the position in layer 2, if the proof is a final receipt
    origin: bytes = b""  # of the log that has the entry; with groups, it ends in the group's name

    verified = True  # It is False in a sequencer's Promise.
    ended = False  # If the signers' epoch has ended, the proof is only as safe as their old keys.

    def __str__(self) -> str:
        fresh = "" if self.fresh else ", not fresh"
        development = " (development keys)" if self.development else ""
        signed = f"{self.signers} of {self.replicas} replicas"
        return f"verified{fresh}: {signed}, entry {self.index}{development}"


def verify(policy: "Policy", request: Request, response: Response) -> Verdict:
    """Checks that a quorum of the policy answered this request with this response.

    Old keys can backdate a proof, so refuse a live response whose verdict has `ended`.
    """
    chain = chain_for(policy, request)
    policy = owner_of(policy_of_head(chain, response), request)
    verdict = verify_in_part(policy, request, response)
    check_within_epoch(chain, policy, verdict.index, verdict.time)
    verdict.ended = policy is not chain.newest
    return verdict


def verify_in_part(policy: "Policy", request: Request, response: Response) -> Verdict:
    """Like `verify`, under the policy of one group, whichever tenant the request has."""
    lines = exchange_lines(policy, request, response)
    index, epoch, time = (own_number(response.fields, name) for name in ("index", "epoch", "time"))
    stated = required(response.fields, b"quorate-state")
    state = sized(stated[8:] if stated.startswith(b"sha-256=") else b"", 32, "quorate-state")
    salt = sized(required(response.fields, b"quorate-salt"), 16, "quorate-salt")
    entry = Entry(index, epoch, time, state, salt, exchange(response.status, lines))
    proof = Proof(required(response.fields, b"quorate-proof"))
    names, replicas = verify_entry(policy, entry, proof)
    check_bound_headers(policy, request, response, salt)
    verdict = Verdict(
        signers=len(names), replicas=replicas, names=names, index=index, epoch=epoch, time=time,
        state=stated, size=proof.size, root=proof.root, development=policy.development,
        fresh=is_fresh(request), origin=policy.origin,
    )
    check_floor(verdict, response, floor_of(request))
    return verdict


def floor_of(request: Request) -> int:
    """Returns the N of a read's single, well-formed `Quorate-Read: after=N`, or else 0."""
    kind, _, floor = b", ".join(every(request.fields, READ)).partition(b"=")
    return (number(floor) or 0) if kind == b"after" and request.method in READS else 0


def check_floor(verdict: Verdict, response: Response, floor: int) -> None:
    """Refuses a verified response that was first given before the entry `floor`."""
    index = verdict.index
    # In a receipt, `First-Answer` names a position of layer 2, and not an entry.
    if verdict.place is None and b"first-answer" in coverage_of(response)[1]:
        first = number(single(response.fields, b"first-answer") or b"")
        index = index if first is None else min(index, first)
    too_old = f"the response is from entry {index}, before entry {floor}"
    need(index >= floor, "index-differs", too_old)


def owner_of(policy: "Policy", request: Request) -> "Policy":
    """Selects the part that must prove the response, so that no group can answer for another."""
    unowned = "the request has no tenant that a group of the policy owns"
    return present(policy.for_request(request), "origin-differs", unowned)


def chain_for(policy: "Policy", request: Request) -> "Policy":
    """Selects the owner's chain, or else any: before the first split, no tenant was needed.

    So `owner_of` must still check the policy that is taken from it.
    """
    return policy.for_request(request) or policy.parts[0]


def is_fresh(request: Request) -> bool:
    key = single(request.fields, b"idempotency-key")
    return key is not None and bool(KEY.fullmatch(key))


# The exchange


def exchange_lines(policy: "Policy", request: Request, response: Response) -> Headers:
    extra_request, extra_response = coverage_of(response)
    lines = request_lines(request, policy.authority, extra_request)
    return lines + response_lines(request, response, extra_response)


def request_lines(request: Request, authority: bytes, extra: list[bytes]) -> Headers:
    method, path, query, fields = request.method, request.path, request.query, request.fields
    need(TOKEN.fullmatch(method), "request-method", "the method is not a token")
    need(re.fullmatch(rb'/[!-"$->@-~]*', path), "request-path", "the path is not in origin form")
    valid = re.fullmatch(rb'\?[!-"$-~]*', query)
    need(valid, "request-query", "the query is not `?` and raw ASCII")
    single(fields, b"content-range")
    check_whole(fields, extra=[])
    body = digest(request.body)
    given = every(fields, b"content-digest")
    members = [member.strip(b" \t") for line in given for member in line.split(b",")]
    stated = {member for member in members if member.startswith(b"sha-256=")}
    fits = not given or stated == {body}
    need(fits, "content-digest-wrong", "the request's Content-Digest does not match its body")
    lines = [
        (b'"@method";req', method),
        (b'"@authority";req', authority),
        (b'"@path";req', path),
        (b'"@query";req', query),
    ]
    for name in REQUEST_FIELDS + extra:
        value = single(fields, name)
        if value is not None:
            lines.append((b'"%s";req' % name, value))
    return lines + [(b'"content-digest";req', body)]


def response_lines(request: Request, response: Response, extra: list[bytes]) -> Headers:
    check_whole(response.fields, extra)
    allowed = has_content(request.method, response.status) or not response.body
    need(allowed, "content-unexpected", "a 204, a 304 or a response to HEAD must not have a body")
    body = digest(response.body)
    valid = required(response.fields, b"content-digest") == body
    need(valid, "content-digest-wrong", "the response's Content-Digest does not match its body")
    lines = [(b'"@status"', b"%d" % response.status)]
    for name in RESPONSE_FIELDS + extra:
        if name == b"set-cookie":
            # Each header line stays separate, as a byte sequence (RFC 9421, section 2.1.3).
            cookies = [covered(name, value) for value in every(response.fields, name)]
            if cookies:
                lines.append((b'"set-cookie";bs', b", ".join(map(wrapped, cookies))))
        elif (value := single(response.fields, name)) is not None:
            lines.append((b'"%s"' % name, value))
    return lines + [(b'"content-digest"', body)]


def check_whole(fields: Headers, extra: list[bytes]) -> None:
    encoding = single(fields, b"content-encoding")
    need(encoding is None, "content-coded", "an encoded body cannot be verified")
    is_partial = every(fields, b"content-range") and b"content-range" not in extra
    need(not is_partial, "content-partial", "a partial body cannot be verified")


def covered(name: bytes, value: bytes) -> bytes:
    valid = PRINTABLE.fullmatch(value)
    need(valid, "field-value", f"header `{name.decode()}` is not trimmed ASCII")
    return value


def exchange(status: int, lines: Headers) -> bytes:
    need(200 <= status <= 599, "response-status", f"status {status} is not a final status")
    text = b"".join(b"%s: %s\n" % (name, covered(name, value)) for name, value in lines)
    names = b" ".join(name for name, _ in lines)
    text += b'"@signature-params": (%s);tag="quorate-exchange/1"' % names
    size = len(text)
    need(size <= 65535, "exchange-too-long", f"the exchange has {size} bytes; the limit is 65,535")
    return text


def coverage_of(response: Response) -> tuple[list[bytes], list[bytes]]:
    covers = single(response.fields, b"quorate-covers")
    return ([], []) if covers is None else coverage(covers)


def coverage(value: bytes) -> tuple[list[bytes], list[bytes]]:
    """Parses the service's additional covered headers, such as `x-api-key;req, x-total`."""
    request_names: list[bytes] = []
    response_names: list[bytes] = []
    for item in value.split(b", "):
        if item.endswith(b";req"):
            need(not response_names, "covers-order", "a request header follows a response header")
            request_names.append(item[:-4])
        else:
            response_names.append(item)
    for names, always in (request_names, REQUEST_FIELDS), (response_names, RESPONSE_FIELDS):
        seen = set()
        for name in names:
            valid = TOKEN.fullmatch(name) and name == name.lower()
            need(valid, "covers-name", "not a header name in lower case")
            reserved = name.startswith(b"quorate-") or name == b"content-digest" or name in always
            need(not reserved, "covers-reserved", "the header is already covered, or is reserved")
            need(name not in seen, "covers-twice", "a header is listed twice")
            seen.add(name)
    return request_names, response_names


def check_bound_headers(
    policy: "Policy", request: Request, response: Response, salt: bytes
) -> None:
    """Checks that the request headers without a line in the exchange reached the service."""
    if not policy.binds_headers:
        return
    bound = bindings_of(response)
    for name, value in sorted(extra_headers(request, response).items()):
        text = f"the request header `{name.decode()}` did not reach the service unchanged"
        # A proxy may add its own preferences to `Prefer`.
        valid = name == b"prefer" or bound.get(name) == binding(salt, name, value)
        need(valid, "field-unbound", text)
    if policy.binds_signer:
        valid = bound.get(SIGNER) == binding(salt, SIGNER, signer_of(request))
        text = "`quorate-signer` differs: a signature was added, removed or replaced on the way"
        need(valid, "field-unbound", text)


def bindings_of(response: Response) -> dict[bytes, bytes]:
    """Maps the name of each request header that the response binds to its digest."""
    # Anybody can add a header that the exchange does not cover, so such a list binds nothing.
    bound = single(response.fields, BOUND) if BOUND in coverage_of(response)[1] else None
    members = [member.partition(b"=") for member in bound.split(b", ")] if bound else []
    return {name: value for name, _, value in members}


def binding(salt: bytes, name: bytes, value: Optional[bytes]) -> Optional[bytes]:
    """Returns the digest that binds a header. An absent header has none."""
    return None if value is None else wrapped(sha256(salt + name + b": " + value)[:16])


def passing_headers(request: Request) -> dict[bytes, bytes]:
    """Returns the joined headers that reach every service under rules 2."""
    sent = joined(request.fields)
    options = [name.strip().lower() for name in sent.get(b"connection", b"").split(b",")]
    return {
        name: value for name, value in sent.items()
        if re.fullmatch(rb"[a-z][a-z0-9-]*", name) and not NEVER_PASSES.fullmatch(name)
        and name not in options and PRINTABLE.fullmatch(value)
    }


def extra_headers(request: Request, response: Response) -> dict[bytes, bytes]:
    """Returns the passing headers that rules 2 bind by their digest, and not by their value."""
    by_value = {*REQUEST_FIELDS, *coverage_of(response)[0]}
    return {name: value for name, value in passing_headers(request).items() if name not in by_value}


def signer_of(request: Request) -> Optional[bytes]:
    """Returns the `keyid` of the signature labelled `quorate`, or else of the first in our form."""
    lines = every(request.fields, b"signature-input")
    members = [member for line in lines for member in split_unquoted(line, b",")]
    for member in [it for it in members if it.startswith(b"quorate=")] or members:
        components, _, parameters = member.partition(b")")
        if all(b'"%s"' % name in components for name in COMPONENTS):
            for parameter in split_unquoted(parameters, b";"):
                if (key := re.fullmatch(rb'keyid="(.*)"', parameter)) and unbase64(key[1], 32):
                    return key[1]
    return None


def split_unquoted(text: bytes, separator: bytes) -> list[bytes]:
    """Splits at the separators outside quoted strings, and trims the parts."""
    parts = re.findall(rb'(?:"(?:[^"\\]|\\.)*"?|[^"%s])+' % separator, text)
    return [part.strip(b" \t") for part in parts]


# The proof


@dataclass
class Entry:
    """The values of an exchange's log entry."""

    index: int
    epoch: int
    time: int
    state: bytes
    salt: bytes
    exchange: bytes


@dataclass
class Inclusion:
    """The path from a leaf to the root of a tree with `size` leaves."""

    index: int
    size: int
    path: list[bytes]


class Proof(Inclusion):
    """The tlog-proof in `Quorate-Proof`."""

    def __init__(self, value: bytes) -> None:
        malformed = "field-malformed", "the header `quorate-proof` is malformed"
        data = present(byte_sequence(value), *malformed)
        is_utf8(data, *malformed)
        need(len(data) <= 65536, "proof-too-long", "the proof has more than 64 KiB")
        front, separator, note = data.partition(b"\n\n")
        lines = front.split(b"\n")
        malformed = "proof-malformed", "not a tlog-proof in the supported form"
        need(separator and lines[0] == b"c2sp.org/tlog-proof@v1" and len(lines) > 1, *malformed)
        need(lines[1].startswith(b"index ") and len(lines) <= 2 + 63, *malformed)
        self.index = present(number(lines[1][6:]), *malformed)
        self.path = [present(unbase64(line, 32), *malformed) for line in lines[2:]]
        self.read_note(note)
        need(self.index < self.size, "index-beyond-head", "the proof's index is beyond its head")

    def read_note(self, note: bytes) -> None:
        """Parses a C2SP checkpoint: the head's three lines, an empty line, and signature lines."""
        malformed = "checkpoint-malformed", "not a signed log head of three lines"
        head, separator, rest = note.partition(b"\n\n")
        lines = head.split(b"\n")
        need(separator and rest.endswith(b"\n") and len(lines) == 3, *malformed)
        need(is_key_name(lines[0]), *malformed)
        self.head, self.origin = head + b"\n", lines[0]
        self.size = present(number(lines[1]), *malformed)
        self.root = present(unbase64(lines[2], 32), *malformed)
        self.signatures: list[tuple[bytes, bytes, bytes]] = []  # of (name, key id, signature)
        for line in rest[:-1].split(b"\n"):
            name, _, encoded = line.removeprefix("— ".encode()).partition(b" ")
            data = present(unbase64(encoded), *malformed)
            need(line.startswith("— ".encode()) and is_key_name(name) and len(data) > 4, *malformed)
            self.signatures.append((name, data[:4], data[4:]))
        need(len(self.signatures) <= 256, *malformed)


def verify_entry(policy: "Policy", entry: Entry, proof: Proof) -> tuple[list[str], int]:
    """Checks that the entry is in the policy's log. The result is that of `signers_of`."""
    hashed = digest(entry.salt + entry.exchange)
    text = b"quorate-exchange/1\nindex %d\nepoch %d\n" % (entry.index, entry.epoch)
    text += b"time %d\nstate sha-256=%s\nexchange %s\n" % (entry.time, wrapped(entry.state), hashed)
    need(proof.index == entry.index, "index-differs", f"the proof is for entry {proof.index}")
    need(root_of(sha256(b"\x00" + text), proof) == proof.root, "not-in-log", NOT_IN_LOG)
    return signers_of(policy, proof)


def root_of(leaf: bytes, proof: Inclusion) -> Optional[bytes]:
    """Computes the root (RFC 9162, section 2.1.3.2), or None if the path does not fit the tree."""
    if not 0 <= proof.index < proof.size:
        return None
    position, last, root = proof.index, proof.size - 1, leaf
    for sibling in proof.path:
        if last == 0:
            return None
        if position & 1 or position == last:
            root = sha256(b"\x01" + sibling + root)
            while position and not position & 1:
                position, last = position >> 1, last >> 1
        else:
            root = sha256(b"\x01" + root + sibling)
        position, last = position >> 1, last >> 1
    return root if last == 0 else None


def signers_of(policy: "Policy", proof: Proof) -> tuple[list[str], int]:
    """Checks that the head belongs to the policy's log, and that a log key and a quorum signed it.

    Returns the signers' names and the number of replicas.
    """
    need(proof.origin == policy.origin, "origin-differs", "the head belongs to another log")
    signed, is_log_signed = set(), False
    for name, key_id, data in [*proof.signatures, *unpack_certificates(policy, proof)]:
        # Unknown keys are ignored. One invalid signature from a known key invalidates the head.
        kind, key = policy.keys.get((name, key_id), (None, b""))
        if kind == LOG:
            valid = len(data) == 64 and is_signed(key, proof.head, data)
            is_log_signed = True
        elif kind == COSIGNER:
            time = int.from_bytes(data[:8], "big")
            message = b"cosignature/v1\ntime %d\n" % time + proof.head
            valid = len(data) == 72 and time < 2**63 and is_signed(key, message, data[8:])
            signed.add(key)
        need(kind is None or valid, "signature-wrong", f"the signature of {name!r} is invalid")
    need(is_log_signed, "log-signature-missing", "no log key of the policy signed the head")
    witnesses = policy.quorum.witnesses()
    names = [name.decode() for name, key in witnesses if key in signed]
    summary = f"{len(names)} of {len(witnesses)} replicas signed"
    valid = policy.quorum.is_met(signed)
    need(valid, "quorum-missing", f"{summary}, which is not a quorum of the policy")
    return names, len(witnesses)


def unpack_certificates(policy: "Policy", proof: Proof) -> list[tuple[bytes, bytes, bytes]]:
    """Expands each certificate of the policy's witnesses into single cosignatures."""
    witnesses = [(label, key) for label, (kind, key) in policy.keys.items() if kind == COSIGNER]
    own_id = sha256(b"".join(key for _, key in witnesses))[:4]
    lines = []
    for name, key_id, data in proof.signatures:
        if (name, key_id) != (CERTIFICATE, own_id):
            continue
        invalid = "signature-wrong", f"the signature of {name!r} is invalid"
        need(len(data) > 8 and len(data) >= 9 + data[8], *invalid)
        time, bitmap, signatures = data[:8], data[9 : 9 + data[8]], data[9 + data[8] :]
        bits = int.from_bytes(bitmap, "little")
        need(not bitmap.endswith(b"\x00") and bits.bit_length() <= len(witnesses), *invalid)
        signers = [label for bit, (label, _) in enumerate(witnesses) if bits >> bit & 1]
        need(len(signatures) == 64 * len(signers), *invalid)
        lines += [(*it, time + signatures[64 * at : 64 * at + 64]) for at, it in enumerate(signers)]
    return lines


# The policy


@dataclass
class Witness:
    name: bytes
    key: bytes
    depth = 0

    def is_met(self, signed: set[bytes]) -> bool:
        return self.key in signed

    def witnesses(self) -> list[tuple[bytes, bytes]]:
        return [(self.name, self.key)]


@dataclass
class Group:
    threshold: int
    members: Sequence[Union[Witness, "Group"]]
    depth: int

    def is_met(self, signed: set[bytes]) -> bool:
        return sum(member.is_met(signed) for member in self.members) >= self.threshold

    def witnesses(self) -> list[tuple[bytes, bytes]]:
        return [witness for member in self.members for witness in member.witnesses()]


class Policy:
    """A strictly parsed C2SP tlog-policy, which defines whose signatures count.

    It can also be a bundle, whose `parts` are the policies of a service's groups. A bundle has no
    keys or rules of its own, and its `origin` has no group. Any other policy is its own only part.

    A policy chain gives its newest policy, with the verified `proofs` that lead there from `first`.
    In a bundle, each part is a chain of its own. A split gives a bundle, in which the chains of
    both halves begin with the epochs of their parent.
    """

    def __init__(self, text: bytes) -> None:
        is_chain = text.lstrip().startswith(b"quorate-policies/")
        need(is_chain or len(text) <= 1 << 20, "policy-too-long", "the policy has more than 1 MiB")
        is_resaved = text.startswith((b"\xef\xbb\xbf", b"\xff\xfe", b"\xfe\xff")) or b"\r" in text
        cause = "the policy has a byte-order mark, UTF-16 or CRLF; read it with Policy.from_saved"
        need(not is_resaved, "policy-malformed", cause)
        if is_chain:
            vars(self).update(vars(parse_chain(text)))
            return
        is_text = text.endswith(b"\n") and not re.search(rb"[\x00-\x08\x0b-\x1f\x7f]", text)
        need(is_text, "policy-malformed", "the policy has a control character or no final newline")
        is_utf8(text, "policy-malformed", "the policy is not UTF-8")
        self.set_defaults(text)
        if text.startswith(BUNDLE):
            self.set_parts(bundle_parts(text))
        else:
            self.read_lines(text)

    def set_defaults(self, text: bytes) -> None:
        self.text, self.origin = text, b""
        self.keys: dict[tuple[bytes, bytes], tuple[int, bytes]] = {}  # (name, id) to (type, key)
        self.names: dict[bytes, Union[Witness, Group]] = {}
        self.taken: set[bytes] = set()
        self.cosigners: set[bytes] = set()
        self.count: dict[bytes, int] = {}
        self.tenant_rule: Optional[TenantRule] = None
        self.binds_headers = self.binds_signer = False
        self.parts = [self]
        self.first = self.newest = self  # Neither of them has proofs.
        self.proofs: Sequence[EpochProof] = ()
        self.epoch: Optional[int] = None  # A bundle has none, nor has a policy of a later release.

    def set_parts(self, parts: list["Policy"]) -> None:
        self.parts, self.tenant_rule = parts, parts[0].tenant_rule
        self.origin = parts[0].origin.rpartition(b"/")[0]

    def read_lines(self, text: bytes) -> None:
        for line in text[:-1].split(b"\n"):
            words = [word for word in re.split(rb"[ \t]+", line) if word]
            if words and not words[0].startswith(b"#"):
                self.read(words)
        need(self.origin, "policy-no-log", "the policy names no log")
        need(b"quorum" in self.count, "policy-quorum", "the policy names no quorum")
        self.epoch = epoch_of(text)
        # Unknown rules may bind headers in another way, so they count as rules 1.
        self.binds_headers = comments(text, b"rules") == [b"2"]
        self.binds_signer = self.binds_headers and b"# quorate-requests/1" in text.split(b"\n")
        if self.group_name is not None:
            self.tenant_rule = TenantRule.of_policy(text)
            valid = self.tenant_rule or self.group_name in (b"g", ORDER)
            need(valid, "policy-malformed", "the group's policy has no tenant line")

    @classmethod
    def from_saved(cls, file: bytes) -> "Policy":
        """Parses a policy file that an editor may have saved with a BOM, CRLF or in UTF-16."""
        need(len(file) <= FILE_BYTES_MAX, "policy-too-long", "the policy file is too long")
        return cls(plain_text(file))

    @property
    def chain_text(self) -> bytes:
        """The policy chain, in the form that `quorate policy chain` prints."""
        # Both halves have the proofs of their parent, which the text has only once.
        proofs = b"".join(dict.fromkeys(it.text for part in self.parts for it in part.proofs))
        return CHAIN + b"policy %s\n" % base64.b64encode(self.first.text) + proofs

    @property
    def policies(self) -> list["Policy"]:
        """The policies of a chain, oldest first."""
        return [self.first, *(it.policy for it in self.proofs)]

    def through(self, epoch: int) -> "Policy":
        """Returns the chain without the proofs that lead beyond an epoch."""
        return self.first.with_proofs(self.proofs[: max(0, epoch - (self.first.epoch or 0))])

    def at(self, epoch: int) -> Optional["Policy"]:
        """Returns the policy of an epoch, if the chain has it."""
        position = epoch - (self.first.epoch or 0)
        if not 0 <= position <= len(self.proofs):
            return None
        return self.proofs[position - 1].policy if position else self.first

    def end_of(self, policy: "Policy") -> Optional["EpochProof"]:
        """Returns the end of one of the chain's policies. The newest has none."""
        ends = zip(self.policies, self.proofs)
        return next((end for ended, end in ends if ended.epoch == policy.epoch), None)

    def covering(self, size: int) -> "Policy":
        """Returns the policy whose members sign a head of this size."""
        return next((it.policy for it in reversed(self.proofs) if it.size < size), self.first)

    def certifying(self, size: int) -> "Policy":
        """Like `covering`, but the new members sign a recovery, which may replace an old entry."""
        recoveries = (it.size for it in self.proofs if it.is_recovery)
        return self.covering(size + 1 if size in recoveries else size)

    def for_proof(self, epoch: int, size: int) -> "Policy":
        """A retry proves an entry under a later head, but no policy counts for a later epoch."""
        policy = self.certifying(size)
        return policy if (policy.epoch or 0) >= epoch else self.at(epoch) or self.newest

    def with_proofs(self, proofs: Sequence["EpochProof"]) -> "Policy":
        """Returns the chain that starts at this policy. The proofs must be verified."""
        chain = copy.copy(proofs[-1].policy if proofs else self)
        chain.first, chain.proofs, chain.parts = self, proofs, [chain]
        return chain

    def with_parts(self, chains: list["Policy"]) -> "Policy":
        """Replaces the parts with the chains that continue them.

        It does not check the bundle again, or one captured group could stop all others.
        """
        if len(chains) == 1 and not self.text.startswith(BUNDLE):
            return chains[0]
        newest = Policy.__new__(Policy)
        sections = (b"policy %s\n%s" % (it.group_name or b"", it.text) for it in chains)
        newest.set_defaults(BUNDLE + b"".join(sections))
        newest.set_parts([it.newest for it in chains])
        bundle = copy.copy(newest)
        bundle.first, bundle.parts = self.first, chains
        return bundle

    @property
    def authority(self) -> bytes:
        """The origin's NAME, which is the authority in every exchange."""
        return self.origin.split(b"/")[0]

    @property
    def development(self) -> bool:
        return re.sub(rb":[0-9]*\Z", b"", self.authority).endswith(b".localhost")

    @property
    def group_name(self) -> Optional[bytes]:
        """The group that the origin names, such as b"g10"."""
        return self.origin.rpartition(b"/")[2] if self.origin.count(b"/") == 4 else None

    def for_origin(self, origin: bytes) -> Optional["Policy"]:
        """Returns the part whose log has or had this origin: after a split, the first half."""
        found = (part for part in self.parts for it in part.policies if it.origin == origin)
        return next(found, None)

    def for_request(self, request: Request) -> Optional["Policy"]:
        """Returns the part that owns the request's tenant, if there is one."""
        if self.tenant_rule is None or self.parts[0].group_name in (b"g", ORDER):
            return self.parts[0]
        tenant = self.tenant_rule.tenant(request)
        if tenant is None:
            return None
        name = smallest_group(tenant)
        owners = (it for it in self.parts if it.group_name and name.startswith(it.group_name))
        return next(owners, None)

    def read(self, words: list[bytes]) -> None:
        shape = words[0], len(words)
        if shape in ((b"log", 2), (b"log", 3)):
            name, _ = self.read_key(words[1], LOG)
            valid = ORIGIN.fullmatch(name) and self.origin in (b"", name)
            need(valid, "policy-origin", "a log's name is not an origin, or differs from another's")
            self.origin = name
        elif shape in ((b"witness", 3), (b"witness", 4)):
            name, key = self.read_key(words[2], COSIGNER)
            need(name not in self.cosigners, "policy-name", "a duplicate cosigner name")
            self.cosigners.add(name)
            self.define(words[1], Witness(name, key))
        elif words[0] == b"group" and len(words) >= 4:
            self.define(words[1], self.group(words[2], words[3:]))
        elif shape == (b"quorum", 2):
            need(words[1] in self.names, "policy-unknown-name", "an unknown name, or `none`")
            need(b"quorum" not in self.count, "policy-quorum", "a second quorum")
            self.quorum = self.names[words[1]]
        else:
            need(False, "policy-malformed", "not a valid log, witness, group or quorum line")
        self.count[words[0]] = self.count.get(words[0], 0) + 1
        need(self.count[words[0]] <= 1024, "policy-too-many", "more than 1024 lines of one kind")

    def define(self, name: bytes, value: Union[Witness, Group]) -> None:
        valid = name != b"none" and name not in self.names
        need(valid, "policy-name", "a duplicate or reserved name")
        self.names[name] = value

    def group(self, stated: bytes, names: list[bytes]) -> Group:
        threshold = {b"any": 1, b"all": len(names)}.get(stated, number(stated) or 0)
        valid = 1 <= threshold <= len(names)
        need(valid, "policy-threshold", "the threshold must be between 1 and the number of members")
        for name in names:
            need(name in self.names, "policy-unknown-name", "an unknown name, or `none`")
            need(name not in self.taken, "policy-member-twice", "the member is already in a group")
            self.taken.add(name)
        members = [self.names[name] for name in names]
        depth = 1 + max(member.depth for member in members)
        need(depth <= 32, "policy-nesting", "groups nest too deeply")
        return Group(threshold, members, depth)

    def read_key(self, text: bytes, kind: int) -> tuple[bytes, bytes]:
        """Parses `NAME+ID+BASE64`. The key must be valid, of this kind, and not a duplicate."""
        name, stated, encoded = (text.split(b"+", 2) + [b"", b""])[:3]
        material = unbase64(encoded) or b""
        valid = is_key_name(name) and material
        need(valid, "key-malformed", "not a verifier key of the form NAME+ID+BASE64")
        need(material[0] in (LOG, COSIGNER), "key-type", "the key's type is neither 0x01 nor 0x04")
        need(len(material) == 33, "key-malformed", "not an Ed25519 key")
        key_id, key = sha256(name + b"\n" + material)[:4], material[1:]
        need(stated == key_id.hex().encode(), "key-id", "the verifier key's id is wrong")
        need(material[0] == kind, "key-type", "a key of the wrong type")
        need(is_sound(key), "key-weak", "a weak key")
        is_new = (name, key_id) not in self.keys and all(key != k for _, k in self.keys.values())
        need(is_new, "key-twice", "a duplicate key")
        self.keys[name, key_id] = kind, key
        return name, key


def comments(text: bytes, kind: bytes) -> list[bytes]:
    """Returns the rest of each line that starts with `# quorate-KIND/`. The text is one part's."""
    return re.findall(rb"(?m)^# quorate-%s/(.*)$" % kind, text)


# Sharded groups


@dataclass
class TenantRule:
    """Says where a request names its tenant: in `header`, or else in its path after `prefix`."""

    prefix: bytes
    header: Optional[bytes]
    shared: list[bytes]  # On these routes, a request without a tenant has the empty tenant.

    @classmethod
    def of_policy(cls, text: bytes) -> Optional["TenantRule"]:
        rules, shared = comments(text, b"tenant"), comments(text, b"shared")
        if not rules and not shared:
            return None
        need(len(rules) == 1, "policy-malformed", "the tenant line is missing or repeated")
        malformed = "policy-malformed", "a tenant line or a shared route is malformed or unknown"
        rule = present(TENANT_LINE.fullmatch(rules[0]), *malformed)
        need(rule[2] not in REQUEST_FIELDS, *malformed)
        routes = [present(SHARED_LINE.fullmatch(line), *malformed)[1] for line in shared]
        return cls(rule[1] or b"", rule[2], routes)

    def tenant(self, request: Request) -> Optional[bytes]:
        path, raw = request.path, b""
        if self.header is not None:
            values = every(request.fields, self.header)
            if len(values) > 1:
                return None
            raw = b"".join(values)
        elif path.startswith(self.prefix):
            raw = path.removeprefix(self.prefix).partition(b"/")[0]
        is_shared = any(
            path.startswith(it[:-1]) if it.endswith(b"*") else path == it for it in self.shared
        )
        return urllib.parse.unquote_to_bytes(raw) if raw or is_shared else None


def smallest_group(tenant: bytes) -> bytes:
    """Returns a name of 32 bits, which begins with the name of the tenant's owner."""
    # Programs may read `A` as `a`, and `007` as 7.
    hashed = sha256(tenant.lower().lstrip(b"0"))
    return f"g{int.from_bytes(hashed[:4], 'big'):032b}".encode()


def shard_rule(policy: Policy) -> Optional[TenantRule]:
    """Returns the rule of a group that owns only some of the tenants."""
    return None if policy.group_name in (b"g", ORDER) else policy.tenant_rule


def is_within(origin: bytes, other: bytes) -> bool:
    """Returns whether a log is the other one, or descends from it. A split extends the origin."""
    return origin.startswith(other)


def overlaps(origin: bytes, other: bytes) -> bool:
    return is_within(origin, other) or is_within(other, origin)


def bundle_parts(text: bytes) -> list[Policy]:
    front, *sections = re.split(rb"(?m)^policy ", text)
    need(front == BUNDLE and sections, "policy-malformed", "line 2 must be `policy GROUP`")
    parts = [bundle_part(section) for section in sections]
    check_one_service(parts)
    need(have_distinct_keys(parts), "key-twice", "two groups have the same key")
    return parts


def have_distinct_keys(parts: list[Policy]) -> bool:
    keys = [key for part in parts for _, key in part.keys.values()]
    return len(set(keys)) == len(keys)


def bundle_part(section: bytes) -> Policy:
    name, _, text = section.partition(b"\n")
    try:
        need(text, "policy-malformed", "it is empty")
        part = Policy(text)
        need(part.group_name == name, "policy-origin", "its origin does not end in that name")
    except NotVerified as error:
        raise NotVerified(error.code, f"the part {name.decode()[:40]!r}: {error}") from None
    return part


def check_one_service(parts: list[Policy]) -> None:
    """Checks that the parts are all the groups of one chain."""
    first, code = parts[0], "policy-origin"
    chain, model, _ = first.origin.rsplit(b"/", 2)
    rules = comments(first.text, b"rules")
    need(len(rules) == 1 and rules != [b"1"], code, "groups need rules 2 or later")
    for part in parts:
        valid = part.origin.startswith(chain + b"/") and comments(part.text, b"rules") == rules
        need(valid, code, "the groups differ in their service, chain or rules")
    has_order = parts[-1].group_name == ORDER
    need(has_order == (model == b"ring"), code, "`order` must be last, and only `ring` has it")
    owned, unowned = 0, "the groups must ascend, and give every tenant exactly one owner"
    for part in parts[:-1] if has_order else parts:
        _, own_model, name = part.origin.rsplit(b"/", 2)
        valid = (own_model, part.tenant_rule) == (model, first.tenant_rule)
        need(valid, code, "the groups differ in their fault model, tenant line or shared routes")
        # A group owns a range of 32-bit hashes, which must start where the previous one ends.
        need(name != ORDER and int(name[1:].ljust(32, b"0"), 2) == owned, code, unowned)
        owned += 2**32 >> len(name[1:])
    need(owned == 2**32, code, unowned)


# Policy chains


@dataclass
class EpochProof:
    """Shows that an epoch ended at this head, and that `policy` follows."""

    size: int
    root: bytes
    policy: Policy  # At a split, each half has an EpochProof of its own.
    text: bytes  # its lines in a chain
    time: int  # of the epoch's last entry, in Unix milliseconds

    @property
    def is_recovery(self) -> bool:
        return self.text.startswith(b"end recover ")


class EndCertificate:
    """The certificate of an epoch's last slot, from its wire form."""

    def __init__(self, wire: bytes) -> None:
        stream = io.BytesIO(wire)

        def take(length: int) -> bytes:
            need(stream.tell() + length <= len(wire), *CHAIN_MALFORMED)
            return stream.read(length)

        def take_number(length: int) -> int:
            return int.from_bytes(take(length), "little")

        self.size, self.root = take_number(8), take(32)
        self.cosignatures = [(take_number(2), take(64)) for _ in range(take_number(4))]
        self.entry = take(take_number(4))
        self.path = [take(32) for _ in range(take_number(4))]
        self.record = take(128)
        self.next_index, self.epoch, self.time = struct.unpack_from("<3Q", self.record, 8)
        need(stream.tell() == len(wire), *CHAIN_MALFORMED)

    def names(self, texts: list[bytes]) -> bool:
        """Returns whether the head's last entry names these policies and the state record."""
        following = b"".join([b"quorate-split/1", *map(sha256, texts)]) if texts[1:] else texts[0]
        entry = b"quorate-policy/1\nindex %d\nepoch %d\ntime %d\nstate %s\npolicy %s\n" % (
            self.size - 1, self.epoch, self.time, digest(self.record), digest(following),
        )
        root = root_of(sha256(b"\x00" + entry), Inclusion(self.size - 1, self.size, self.path))
        is_in_range: bool = max(self.size - 1, self.time) < 2**63
        return is_in_range and (entry, root, self.size) == (self.entry, self.root, self.next_index)

    def is_certified_by(self, policy: Policy) -> bool:
        keys = [key for kind, key in policy.keys.values() if kind == COSIGNER]
        ids = [replica for replica, _ in self.cosignatures]
        message = b"cosignature/v1\ntime %d\n%s\n%d\n%s\n" % (
            self.time // 1000, policy.origin, self.size, base64.b64encode(self.root),
        )
        return (
            self.record[96:] == sha256(b"quorate-engine-state/1" + sha256(policy.text))
            and ascend_below(ids, len(keys))
            and is_global_quorum(policy, {keys[replica] for replica in ids})
            and all(is_signed(keys[replica], message, it) for replica, it in self.cosignatures)
        )


def is_global_quorum(policy: Policy, signed: set[bytes]) -> bool:
    """With sites, a majority of them must sign, or one lost site could appoint the next members."""
    top = policy.quorum
    declared = [it[2:] for it in comments(policy.text, b"sites") if it.startswith(b"1 ")]
    if not declared:
        return top.is_met(signed)
    count, members = number(declared[0]), top.members if isinstance(top, Group) else []
    sites = sum(isinstance(it, Group) and it.is_met(signed) for it in members)
    return top.is_met(signed) and count is not None and sites > count // 2


def parse_chain(text: bytes) -> Policy:
    """Checks only that the chain follows from its own first policy, so the text must be trusted."""
    start = chain_start(text)
    root = single_policy(present(unbase64(start[1]), *CHAIN_MALFORMED))
    fits = len(text) <= CHAIN_BYTES_MAX * (len(root.parts) + text.count(b"\nend split "))
    need(fits, "policy-too-long", "the policy chain has more than 16 MiB per group")
    chains, at = [it.with_proofs([]) for it in root.parts], 0
    for lines in proof_lines(text):
        # The groups come in order, so that a chain has only one text.
        while chains[at].origin != lines["origin"]:
            at += 1
            need(at < len(chains), *CHAIN_MALFORMED)
        chains[at : at + 1] = branches(chains[at], lines)
    return root.with_parts(chains)


def chain_start(text: bytes) -> re.Match[bytes]:
    return present(re.match(CHAIN + rb"policy (.*)\n(?=end |\Z)", text), *CHAIN_MALFORMED)


def single_policy(text: bytes) -> Policy:
    need(not text.lstrip().startswith(b"quorate-policies/"), *CHAIN_MALFORMED)
    policy = Policy(text)
    need(all(it.epoch is not None for it in policy.parts), *CHAIN_MALFORMED)
    return policy


def proof_lines(chain: bytes) -> Iterator[re.Match[bytes]]:
    at = chain_start(chain).end()
    while at < len(chain):
        lines = present(EPOCH_PROOF.match(chain, at), *CHAIN_MALFORMED)
        yield lines
        at = lines.end()


def ended_epoch(lines: re.Match[bytes]) -> int:
    """Returns the epoch that an unverified proof claims to end."""
    return int(EndCertificate(present(unbase64(lines["wire"]), *CHAIN_MALFORMED)).epoch)


def branches(chain: Policy, lines: re.Match[bytes]) -> list[Policy]:
    """Checks the end of a chain's newest epoch. Returns the longer chain, or two at a split."""
    kind, origin, *encoded = (it for it in lines.groups() if it is not None)
    wire, *values = (present(unbase64(it), *CHAIN_MALFORMED) for it in encoded)
    texts, configs = values[::2], values[1::2]
    need(origin == chain.origin and len(texts) == (2 if kind == b"split" else 1), *CHAIN_MALFORMED)
    for config in configs:
        is_utf8(config, *CHAIN_MALFORMED)
    end, epoch = EndCertificate(wire), present(chain.epoch, *CHAIN_MALFORMED)
    check = functools.partial(check_end, chain)
    first_index = chain.proofs[-1].size if chain.proofs else 0
    is_end = end.names(texts) and end.epoch == epoch and end.size > first_index
    check(is_end, "the certified entry does not name the next policy")
    signing = single_policy(texts[0]) if kind == b"recover" else chain
    check(signing.keys and end.is_certified_by(signing), "no quorum has certified it")
    policies = [single_policy(it) for it in texts]
    for policy, config in zip(policies, configs):
        stated, exempt = membership_of(policy.text) or (None, [])
        expected = epoch + 1, kind, sha256(chain.text), sha256(config)
        check(stated == expected, "the next policy names another epoch, kind, policy or config")
        are_listed = ascend_below(exempt, len(policy.cosigners))
        check(are_listed, "the next policy exempts an unknown replica")
    if kind == b"split":
        check_halves(chain, policies)
    else:
        [only] = policies
        is_same_log = (only.origin, shard_rule(only)) == (origin, shard_rule(chain))
        check(is_same_log and only.keys, "the next policy has another origin, or other tenants")
    ends = (EpochProof(end.size, end.root, it, lines[0], end.time) for it in policies)
    return [chain.first.with_proofs([*chain.proofs, it]) for it in ends]


def check_halves(parent: Policy, halves: list[Policy]) -> None:
    """Checks the policies of a split (rule `parent-appoints`). A plain policy is the group `g`."""
    check = functools.partial(check_end, parent)
    check(len((parent.group_name or b"g")[1:]) < SPLITS_MAX, "this group cannot split")
    # No valid origin extends that of `order`, or of a plain `hybrid` policy.
    stem = parent.origin if parent.group_name else parent.origin + b"/g"
    are_halves = [it.origin for it in halves] == [stem + b"0", stem + b"1"]
    check(are_halves, "the next policies are not those of the group's two halves, in order")
    rules, tenants = comments(parent.text, b"rules"), shard_rule(parent) or halves[0].tenant_rule
    keeps_rules = len(rules) == 1 and rules != [b"1"] and all(
        (comments(it.text, b"rules"), it.tenant_rule) == (rules, tenants) for it in halves
    )
    check(keeps_rules, "the halves must keep the group's tenant lines, and its rules of 2 or later")
    check(have_distinct_keys(halves), "the halves share a key")


def check_end(ended: Policy, condition: object, reason: str) -> None:
    need(condition, CHAIN_INVALID, f"the end of epoch {ended.epoch} is invalid: {reason}")


def membership_of(text: bytes) -> Optional[tuple[tuple[int, bytes, bytes, bytes], list[int]]]:
    """Parses the only `# quorate-membership/1 EPOCH KIND PREVIOUS CONFIG`, and its exempt ids."""
    form = rb"1 (\S+) (next|recover|split) (\S+) (\S+)((?: r(?:0|[1-9][0-9]{0,4}))*)"
    line = re.fullmatch(form, b"\n".join(comments(text, b"membership")))
    if line is None:
        return None
    epoch, previous, config = number(line[1]), unbase64(line[3], 32), unbase64(line[4], 32)
    exempt = [int(it) for it in line[5].split(b" r")[1:]]
    if not (epoch and previous and config and ascend_below(exempt, 1 << 16)):
        return None
    return (epoch, line[2], previous, config), exempt


def epoch_of(text: bytes) -> Optional[int]:
    if line := membership_of(text):
        return line[0][0]
    return None if comments(text, b"membership") else 0


def ascend_below(ids: list[int], bound: int) -> bool:
    return all(one < other for one, other in zip(ids, [*ids[1:], bound]))


def named_epoch(response: Response) -> int:
    return number(b",".join(every(response.fields, b"quorate-epoch"))) or 0


def policy_of_head(chain: Policy, response: Response) -> Policy:
    if not chain.proofs:
        return chain.newest
    proof = Proof(required(response.fields, b"quorate-proof"))
    return chain.for_proof(named_epoch(response), proof.size)


def check_within_epoch(chain: Policy, signing: Policy, index: int, time: Optional[int]) -> None:
    """Refuses what a policy has signed beyond its end. `time` is the agreed time, if any."""
    end = chain.end_of(signing)
    if end is None:
        return
    ended = f"the signers' epoch {signing.epoch} ended with entry {end.size - 1}"
    need(index < end.size - 1, "epoch-ended", f"{ended}, but the proof is for entry {index}")
    need(time is None or time <= end.time, "epoch-ended", f"{ended}, before the proof's time")


# Saved files


def parse_request(file: bytes) -> Request:
    """Parses `request.http`."""
    start, fields, body = message(file)
    pattern = rb'([!#$%&\'*+.^_`|~A-Za-z0-9-]+) (/[!-"$->@-~]*)(\?[!-"$-~]*)? HTTP/1\.1'
    invalid = "the request line is not valid HTTP/1.1 in origin form"
    match = present(re.fullmatch(pattern, start), "file-start-line", invalid)
    need(len(every(fields, b"host")) == 1, "file-host", "a request needs exactly one Host header")
    check_length(fields, body)
    return Request(match[1], match[2], match[3] or b"?", fields, body)


def parse_response(file: bytes, method: bytes) -> Response:
    """Parses `response.http`, which is the response to a request with this method."""
    start, fields, body = message(file)
    match = re.match(rb"HTTP/1\.1 ([0-9]{3}) ", start)
    status = int(present(match, "file-start-line", "the status line is not valid HTTP/1.1")[1])
    need(not 100 <= status <= 199, "file-interim", "the file holds an interim response")
    need(200 <= status <= 599, "file-start-line", f"invalid status: {status}")
    if has_content(method, status):
        check_length(fields, body)
    else:
        valid = not body and len(every(fields, b"content-length")) <= 1
        need(valid, "file-content-length", "Content-Length does not match the body")
    return Response(status, fields, body)


def message(file: bytes) -> tuple[bytes, Headers, bytes]:
    head, separator, body = file.partition(b"\r\n\r\n")
    need(separator, "file-truncated", "no empty line ends the header section")
    start, *lines = head.split(b"\r\n")
    is_text = not any(re.search(rb"[\x00-\x08\x0a-\x1f\x7f]", line) for line in [start, *lines])
    need(is_text, "file-header-line", "a header line is malformed")
    fields = []
    for line in lines:
        name, colon, value = line.partition(b":")
        valid = colon and TOKEN.fullmatch(name)
        need(valid, "file-header-line", "a header line is malformed")
        fields.append((name, value))
    encodings = every(fields, b"transfer-encoding")
    need(not encodings, "file-transfer-encoding", "a saved file must not have Transfer-Encoding")
    return start, fields, body


def check_length(fields: Headers, body: bytes) -> None:
    values = every(fields, b"content-length")
    length = number(values[0]) if values else 0
    valid = len(values) <= 1 and length == len(body)
    need(valid, "file-content-length", "Content-Length does not match the body")


def plain_text(file: bytes) -> bytes:
    """Converts a text file to UTF-8 without a byte-order mark, and ends each line with LF."""
    try:
        text = file.decode("utf-16" if file.startswith((b"\xff\xfe", b"\xfe\xff")) else "utf-8-sig")
    except UnicodeDecodeError as error:
        cause = f"the file is not text in UTF-8 or UTF-16 (byte {error.start}); save it as UTF-8"
        raise NotVerified("file-encoding", cause) from None
    cause = "the file has zero bytes, like UTF-16 without a byte-order mark; save it as UTF-8"
    need("\0" not in text, "file-encoding", cause)
    # A file that was converted twice has two carriage returns before each line feed.
    text = "\n".join(line.rstrip("\r") for line in text.split("\n")).replace("\r", "\n")
    return text.rstrip("\n").encode() + b"\n"


# Strict Ed25519

P = 2**255 - 19
L = 2**252 + 27742317777372353535851937790883648493
D = -121665 * pow(121666, -1, P) % P
EIGHTH = 0x7A03AC9277FDC74EC6CC392CFA53202A0F67100D760B3CBA4FD84D3D706A17C7
SMALL_ORDER = {0, 1, P - 1, EIGHTH, P - EIGHTH}  # the y coordinates of the eight points


@functools.lru_cache(maxsize=4096)
def is_sound(encoded: bytes) -> bool:
    """Returns whether the bytes canonically encode a curve point that is not of small order."""
    y = strict_y(encoded)
    if y is None:
        return False
    # x^2 = (y^2 - 1) / (d y^2 + 1) is solvable exactly if numerator times denominator is a square.
    return pow((y * y - 1) * (D * y * y + 1), (P - 1) // 2, P) == 1


def strict_y(encoded: bytes) -> Optional[int]:
    """Returns a point's y coordinate, unless it is not canonical, or of small order."""
    y = int.from_bytes(encoded, "little") & (2**255 - 1)
    return y if y < P and y not in SMALL_ORDER else None


# The responses of one batch have the same signatures.
@functools.lru_cache(maxsize=256)
def is_signed(key: bytes, message: bytes, signature: bytes) -> bool:
    """Verifies a signature. Libraries disagree about weak points and large S, so it checks them."""
    if strict_y(signature[:32]) is None or int.from_bytes(signature[32:], "little") >= L:
        return False
    try:
        Ed25519PublicKey.from_public_bytes(key).verify(signature, message)
    except InvalidSignature:
        return False
    return True


# Helpers


def sha256(data: bytes) -> bytes:
    return hashlib.sha256(data).digest()


def digest(body: bytes) -> bytes:
    return b"sha-256=" + wrapped(sha256(body))


def has_content(method: bytes, status: int) -> bool:
    return method != b"HEAD" and status not in (204, 304)


def every(fields: Headers, name: bytes) -> list[bytes]:
    """Returns the trimmed values of all headers with this name."""
    return [value.strip(b" \t") for other, value in fields if other.lower() == name]


def single(fields: Headers, name: bytes) -> Optional[bytes]:
    """Returns the value of a header that may occur at most once."""
    values = every(fields, name)
    need(len(values) < 2, "field-repeated", f"the header `{name.decode()}` is repeated")
    return values[0] if values else None


def joined(fields: Headers) -> dict[bytes, bytes]:
    """Maps each lower-case header name to its trimmed values, which are joined with `, `."""
    values: dict[bytes, list[bytes]] = {}
    for name, value in fields:
        values.setdefault(name.lower(), []).append(value.strip(b" \t"))
    return {name: b", ".join(filter(None, parts)) for name, parts in values.items()}


def required(fields: Headers, name: bytes) -> bytes:
    missing = f"the header `{name.decode()}` is missing"
    return present(single(fields, name), "field-missing", missing)


def own_number(fields: Headers, name: str) -> int:
    value = number(required(fields, b"quorate-" + name.encode()))
    return present(value, "field-malformed", f"the header `quorate-{name}` is malformed")


def sized(value: bytes, length: int, name: str) -> bytes:
    data = byte_sequence(value, length)
    return present(data, "field-malformed", f"the header `{name}` is malformed")


def number(text: bytes) -> Optional[int]:
    """Parses a decimal number below 2^63 without leading zeros, signs or spaces, or gives None."""
    value = int(text) if re.fullmatch(rb"0|[1-9][0-9]{0,18}", text) else 2**63
    return value if value < 2**63 else None


def unbase64(text: bytes, length: Optional[int] = None) -> Optional[bytes]:
    """Decodes padded base64 with zero pad bits. Returns None for other text or another length."""
    try:
        data = base64.b64decode(text, validate=True)
    except (binascii.Error, ValueError):
        return None
    return data if base64.b64encode(data) == text and length in (None, len(data)) else None


def byte_sequence(value: bytes, length: Optional[int] = None) -> Optional[bytes]:
    """Decodes `:..:`, which is an RFC 8941 byte sequence."""
    return unbase64(value[1:-1], length) if re.fullmatch(rb":[^:]*:", value) else None


def wrapped(data: bytes) -> bytes:
    """Encodes an RFC 8941 byte sequence."""
    return b":" + base64.b64encode(data) + b":"


def is_key_name(name: bytes) -> bool:
    """Checks a C2SP key name: not empty, and without Unicode spaces, `+` or control characters."""
    return bool(re.fullmatch(r"[^\s+\x00-\x1f]+", name.decode()))


def is_utf8(data: bytes, code: str, message: str) -> None:
    try:
        data.decode()
    except UnicodeDecodeError:
        raise NotVerified(code, message) from None
