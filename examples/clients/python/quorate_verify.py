"""Verifies the response of a Quorate service. It needs `cryptography`, for Ed25519.

    policy = Policy(open("policy.txt", "rb").read())
    request = parse_request(open("request.http", "rb").read())
    response = parse_response(open("response.http", "rb").read(), request.method)
    verdict = verify(policy, request, response)

docs/reference/proof.md explains every step. Every failure raises NotVerified, with a `code` that
`quorate explain` knows. All text is bytes, as on the wire. `fields` are HTTP headers.
"""

import base64
import binascii
import functools
import hashlib
import re
from dataclasses import dataclass
from typing import Optional

from cryptography.exceptions import InvalidSignature
from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PublicKey

REQUEST_FIELDS = [
    b"content-type", b"accept", b"accept-language", b"authorization", b"cookie", b"if-match",
    b"if-none-match", b"idempotency-key",
]
RESPONSE_FIELDS = [
    b"content-type", b"etag", b"location", b"cache-control", b"set-cookie", b"quorate-covers",
]
KEY = re.compile(rb'[!#-\[\]-~]+|"([ !#-\[\]-~]|\\["\\])*"')
TOKEN = re.compile(rb"[A-Za-z0-9!#$%&'*+.^_`|~-]+")
LOG, COSIGNER = 1, 4
NOT_IN_LOG = "the entry is not in the log: this is not the exchange that the replicas agreed on"


class NotVerified(Exception):
    """The response must not be trusted. `code` is stable, and the message is for people."""

    def __init__(self, code, message):
        super().__init__(message)
        self.code = code


def need(condition, code, message):
    """Raises NotVerified unless the condition holds."""
    if not condition:
        raise NotVerified(code, message)


@dataclass
class Request:
    """A request as it was sent. `query` starts with b"?", and is just b"?" if there is none."""

    method: bytes
    path: bytes
    query: bytes
    fields: list  # of (name, value)
    body: bytes = b""


@dataclass
class Response:
    """A response as it was received."""

    status: int
    fields: list  # of (name, value)
    body: bytes = b""


@dataclass
class Verdict:
    """A quorum signed the response. `str` gives the line that `quorate verify` prints."""

    signers: int
    replicas: int
    names: list  # of the cosigners
    index: int
    epoch: int
    time: int  # in Unix milliseconds
    state: bytes
    size: int
    root: bytes
    fresh: bool  # The request had an idempotency key, so the response is not to an older request.
    development: bool  # The policy's keys protect nothing.
    place: Optional[int] = None  # the position in layer 2, if the proof is a final receipt

    verified = True  # It is False in a sequencer's Promise.

    def __str__(self):
        fresh = "" if self.fresh else ", not fresh"
        development = " (development keys)" if self.development else ""
        signed = f"{self.signers} of {self.replicas} replicas"
        return f"verified{fresh}: {signed}, entry {self.index}{development}"


def verify(policy, request, response):
    """Checks that a quorum of the policy answered this request with this response."""
    covers = single(response.fields, b"quorate-covers")
    extra_request, extra_response = ([], []) if covers is None else coverage(covers)
    lines = request_lines(request, policy.authority, extra_request)
    lines += response_lines(request, response, extra_response)
    index, epoch, time = (own_number(response.fields, name) for name in ("index", "epoch", "time"))
    state = required(response.fields, b"quorate-state")
    sized(state[8:] if state.startswith(b"sha-256=") else b"", 32, "quorate-state")
    salt = sized(required(response.fields, b"quorate-salt"), 16, "quorate-salt")
    entry = b"quorate-exchange/1\nindex %d\nepoch %d\ntime %d\nstate %s\nexchange %s\n" % (
        index, epoch, time, state, digest(salt + exchange(response.status, lines)),
    )
    proof = Proof(required(response.fields, b"quorate-proof"))
    need(proof.index == index, "index-differs", f"the proof is for entry {proof.index}")
    root = root_of(sha256(b"\x00" + entry), proof)
    need(root == proof.root, "not-in-log", NOT_IN_LOG)
    names, replicas = signers_of(policy, proof)
    key = single(request.fields, b"idempotency-key")
    return Verdict(
        signers=len(names), replicas=replicas, names=names, index=index, epoch=epoch, time=time,
        state=state, size=proof.size, root=root, development=policy.development,
        fresh=key is not None and bool(KEY.fullmatch(key)),
    )


# The exchange


def request_lines(request, authority, extra):
    method, path, query, fields = request.method, request.path, request.query, request.fields
    need(TOKEN.fullmatch(method), "request-method", "the method is not a token")
    need(re.fullmatch(rb'/[!-"$->@-~]*', path), "request-path", "the path is not in origin form")
    valid = re.fullmatch(rb'\?[!-"$-~]*', query)
    need(valid, "request-query", "the query is not `?` and raw ASCII")
    check_whole(fields, extra=[])
    body = digest(request.body)
    given = every(fields, b"content-digest")
    members = [member.strip(b" \t") for line in given for member in line.split(b",")]
    stated = {member for member in members if member.startswith(b"sha-256=")}
    valid = not given or stated == {body}
    need(valid, "content-digest-wrong", "the request's Content-Digest does not match its body")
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


def response_lines(request, response, extra):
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
                wrapped = [b":" + base64.b64encode(value) + b":" for value in cookies]
                lines.append((b'"set-cookie";bs', b", ".join(wrapped)))
        elif (value := single(response.fields, name)) is not None:
            lines.append((b'"%s"' % name, value))
    return lines + [(b'"content-digest"', body)]


def check_whole(fields, extra):
    encoding = single(fields, b"content-encoding")
    need(encoding is None, "content-coded", "an encoded body cannot be verified")
    is_partial = every(fields, b"content-range") and b"content-range" not in extra
    need(not is_partial, "content-partial", "a partial body cannot be verified")


def covered(name, value):
    valid = re.fullmatch(rb"[\t -~]*", value)
    need(valid, "field-value", f"header `{name.decode()}` is not trimmed ASCII")
    return value


def exchange(status, lines):
    need(200 <= status <= 599, "response-status", f"status {status} is not a final status")
    text = b"".join(b"%s: %s\n" % (name, covered(name, value)) for name, value in lines)
    names = b" ".join(name for name, _ in lines)
    text += b'"@signature-params": (%s);tag="quorate-exchange/1"' % names
    size = len(text)
    need(size <= 65535, "exchange-too-long", f"the exchange has {size} bytes; the limit is 65,535")
    return text


def coverage(value):
    """Parses the service's additional covered headers, such as `x-api-key;req, x-total`."""
    request_names, response_names = [], []
    for item in value.split(b", "):
        if item.endswith(b";req"):
            need(not response_names, "covers-order", "a request header follows a response header")
            request_names.append(item[:-4])
        else:
            response_names.append(item)
    for names, always in (request_names, REQUEST_FIELDS), (response_names, RESPONSE_FIELDS):
        for position, name in enumerate(names):
            valid = TOKEN.fullmatch(name) and name == name.lower()
            need(valid, "covers-name", "not a header name in lower case")
            reserved = name.startswith(b"quorate-") or name == b"content-digest" or name in always
            need(not reserved, "covers-reserved", "the header is already covered, or is reserved")
            need(name not in names[:position], "covers-twice", "a header is listed twice")
    return request_names, response_names


# The proof


class Proof:
    """The tlog-proof in `Quorate-Proof`."""

    def __init__(self, value):
        data = byte_sequence(value)
        need(data is not None, "field-malformed", "the header `quorate-proof` is malformed")
        is_utf8(data, "field-malformed", "the header `quorate-proof` is malformed")
        need(len(data) <= 65536, "proof-too-long", "the proof has more than 64 KiB")
        front, separator, note = data.partition(b"\n\n")
        lines = front.split(b"\n")
        valid = separator and lines[0] == b"c2sp.org/tlog-proof@v1" and len(lines) > 1
        valid = valid and lines[1].startswith(b"index ")
        need(valid, "proof-malformed", "not a tlog-proof in the supported form")
        self.index = number(lines[1][6:])
        self.path = [unbase64(line) for line in lines[2:]]
        valid = self.index is not None and len(self.path) <= 63
        valid = valid and all(node is not None and len(node) == 32 for node in self.path)
        need(valid, "proof-malformed", "not a tlog-proof in the supported form")
        self.read_note(note)
        need(self.index < self.size, "index-beyond-head", "the proof's index is beyond its head")

    def read_note(self, note):
        """Parses a C2SP checkpoint: the head's three lines, an empty line, and signature lines."""

        def check_form(valid):
            need(valid, "checkpoint-malformed", "not a signed log head of three lines")

        head, separator, rest = note.partition(b"\n\n")
        lines = head.split(b"\n")
        check_form(separator and rest.endswith(b"\n") and len(lines) == 3 and is_key_name(lines[0]))
        self.head, self.origin = head + b"\n", lines[0]
        self.size, self.root = number(lines[1]), unbase64(lines[2])
        check_form(self.size is not None and self.root is not None and len(self.root) == 32)
        self.signatures = []
        for line in rest[:-1].split(b"\n"):
            name, _, encoded = line.removeprefix("— ".encode()).partition(b" ")
            data = unbase64(encoded)
            check_form(line.startswith("— ".encode()) and is_key_name(name))
            check_form(data and len(data) > 4)
            self.signatures.append((name, data[:4], data[4:]))
        check_form(len(self.signatures) <= 256)


def root_of(leaf, proof):
    """Computes the root (RFC 9162, section 2.1.3.2), or None if the path's length is wrong."""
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


def signers_of(policy, proof):
    """Checks that the head belongs to the policy's log, and that a log key and a quorum signed it.

    Returns the signers' names and the number of replicas.
    """
    need(proof.origin == policy.origin, "origin-differs", "the head belongs to another log")
    signed, is_log_signed = set(), False
    for name, key_id, data in proof.signatures:
        # Unknown keys are ignored. One invalid signature from a known key invalidates the head.
        kind, key = policy.keys.get((name, key_id), (None, None))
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


# The policy


@dataclass
class Witness:
    name: bytes
    key: bytes
    depth = 0

    def is_met(self, signed):
        return self.key in signed

    def witnesses(self):
        return [(self.name, self.key)]


@dataclass
class Group:
    threshold: int
    members: list
    depth: int

    def is_met(self, signed):
        return sum(member.is_met(signed) for member in self.members) >= self.threshold

    def witnesses(self):
        return [witness for member in self.members for witness in member.witnesses()]


class Policy:
    """A strictly parsed C2SP tlog-policy, which defines whose signatures count."""

    def __init__(self, text):
        need(len(text) <= 1 << 20, "policy-too-long", "the policy has more than 1 MiB")
        is_text = text.endswith(b"\n") and not re.search(rb"[\x00-\x08\x0b-\x1f\x7f]", text)
        need(is_text, "policy-malformed", "the policy has a control character or no final newline")
        is_utf8(text, "policy-malformed", "the policy is not UTF-8")
        self.text, self.origin, self.quorum = text, None, None
        self.keys = {}  # maps (name, id) to (type, key)
        self.names, self.taken, self.cosigners, self.count = {}, set(), set(), {}
        for line in text[:-1].split(b"\n"):
            words = [word for word in re.split(rb"[ \t]+", line) if word]
            if words and not words[0].startswith(b"#"):
                self.read(words)
        need(self.origin is not None, "policy-no-log", "the policy names no log")
        need(self.quorum is not None, "policy-quorum", "the policy names no quorum")

    @property
    def authority(self):
        """The origin's NAME, which is the authority in every exchange."""
        return self.origin.split(b"/")[0]

    @property
    def development(self):
        return re.sub(rb":[0-9]*\Z", b"", self.authority).endswith(b".localhost")

    def read(self, words):
        shape = words[0], len(words)
        if shape in ((b"log", 2), (b"log", 3)):
            name, _ = self.read_key(words[1], LOG)
            pattern = rb"[!-*,-.0-@\[-~]+/quorate/[0-9a-f]{16}/(bft|hybrid)"
            valid = re.fullmatch(pattern, name) and self.origin in (None, name)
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
            need(self.quorum is None, "policy-quorum", "a second quorum")
            self.quorum = self.names[words[1]]
        else:
            need(False, "policy-malformed", "not a valid log, witness, group or quorum line")
        self.count[words[0]] = self.count.get(words[0], 0) + 1
        need(self.count[words[0]] <= 1024, "policy-too-many", "more than 1024 lines of one kind")

    def define(self, name, value):
        valid = name != b"none" and name not in self.names
        need(valid, "policy-name", "a duplicate or reserved name")
        self.names[name] = value

    def group(self, stated, names):
        threshold = {b"any": 1, b"all": len(names)}.get(stated, number(stated))
        valid = threshold is not None and 1 <= threshold <= len(names)
        need(valid, "policy-threshold", "the threshold must be between 1 and the number of members")
        for name in names:
            need(name in self.names, "policy-unknown-name", "an unknown name, or `none`")
            need(name not in self.taken, "policy-member-twice", "the member is already in a group")
            self.taken.add(name)
        members = [self.names[name] for name in names]
        depth = 1 + max(member.depth for member in members)
        need(depth <= 32, "policy-nesting", "groups nest too deeply")
        return Group(threshold, members, depth)

    def read_key(self, text, kind):
        """Parses `NAME+ID+BASE64`. The key must be valid, of this kind, and not a duplicate."""
        name, stated, encoded = (text.split(b"+", 2) + [b"", b""])[:3]
        material = unbase64(encoded)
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


# Saved files


def parse_request(file):
    """Parses `request.http`."""
    start, fields, body = message(file)
    pattern = rb'([!#$%&\'*+.^_`|~A-Za-z0-9-]+) (/[!-"$->@-~]*)(\?[!-"$-~]*)? HTTP/1\.1'
    match = re.fullmatch(pattern, start)
    need(match, "file-start-line", "the request line is not valid HTTP/1.1 in origin form")
    need(len(every(fields, b"host")) == 1, "file-host", "a request needs exactly one Host header")
    check_length(fields, body)
    return Request(match[1], match[2], match[3] or b"?", fields, body)


def parse_response(file, method):
    """Parses `response.http`, which is the response to a request with this method."""
    start, fields, body = message(file)
    match = re.match(rb"HTTP/1\.1 ([0-9]{3}) ", start)
    need(match, "file-start-line", "the status line is not valid HTTP/1.1")
    status = int(match[1])
    need(not 100 <= status <= 199, "file-interim", "the file holds an interim response")
    need(200 <= status <= 599, "file-start-line", f"invalid status: {status}")
    if has_content(method, status):
        check_length(fields, body)
    else:
        valid = not body and len(every(fields, b"content-length")) <= 1
        need(valid, "file-content-length", "Content-Length does not match the body")
    return Response(status, fields, body)


def message(file):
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


def check_length(fields, body):
    values = every(fields, b"content-length")
    length = number(values[0]) if values else 0
    valid = len(values) <= 1 and length == len(body)
    need(valid, "file-content-length", "Content-Length does not match the body")


# Strict Ed25519

P = 2**255 - 19
L = 2**252 + 27742317777372353535851937790883648493
D = -121665 * pow(121666, -1, P) % P
EIGHTH = 0x7A03AC9277FDC74EC6CC392CFA53202A0F67100D760B3CBA4FD84D3D706A17C7
SMALL_ORDER = {0, 1, P - 1, EIGHTH, P - EIGHTH}  # the y coordinates of the eight points


@functools.lru_cache(maxsize=4096)
def is_sound(encoded):
    """Returns whether the bytes canonically encode a curve point that is not of small order."""
    y = int.from_bytes(encoded, "little") & (2**255 - 1)
    if y >= P or y in SMALL_ORDER:
        return False
    # x^2 = (y^2 - 1) / (d y^2 + 1) is solvable exactly if numerator times denominator is a square.
    return pow((y * y - 1) * (D * y * y + 1), (P - 1) // 2, P) == 1


def is_signed(key, message, signature):
    """Verifies a signature. Libraries disagree about weak points and large S, so it checks them."""
    if not is_sound(signature[:32]) or int.from_bytes(signature[32:], "little") >= L:
        return False
    try:
        Ed25519PublicKey.from_public_bytes(key).verify(signature, message)
    except InvalidSignature:
        return False
    return True


# Helpers


def sha256(data):
    return hashlib.sha256(data).digest()


def digest(body):
    return b"sha-256=:" + base64.b64encode(sha256(body)) + b":"


def has_content(method, status):
    return method != b"HEAD" and status not in (204, 304)


def every(fields, name):
    """Returns the trimmed values of all headers with this name."""
    return [value.strip(b" \t") for other, value in fields if other.lower() == name]


def single(fields, name):
    """Returns the value of a header that may occur at most once."""
    values = every(fields, name)
    need(len(values) < 2, "field-repeated", f"the header `{name.decode()}` is repeated")
    return values[0] if values else None


def required(fields, name):
    value = single(fields, name)
    need(value is not None, "field-missing", f"the header `{name.decode()}` is missing")
    return value


def own_number(fields, name):
    value = number(required(fields, b"quorate-" + name.encode()))
    need(value is not None, "field-malformed", f"the header `quorate-{name}` is malformed")
    return value


def sized(value, length, name):
    data = byte_sequence(value)
    valid = data is not None and len(data) == length
    need(valid, "field-malformed", f"the header `{name}` is malformed")
    return data


def number(text):
    """Parses a decimal number below 2^63 without leading zeros, signs or spaces, or gives None."""
    value = int(text) if re.fullmatch(rb"0|[1-9][0-9]{0,18}", text) else 2**63
    return value if value < 2**63 else None


def unbase64(text):
    """Decodes canonical base64 (padded, with zero pad bits). Returns None for other text."""
    try:
        data = base64.b64decode(text, validate=True)
    except (binascii.Error, ValueError):
        return None
    return data if base64.b64encode(data) == text else None


def byte_sequence(value):
    """Decodes `:..:`, which is an RFC 8941 byte sequence."""
    return unbase64(value[1:-1]) if re.fullmatch(rb":[^:]*:", value) else None


def is_key_name(name):
    """Checks a C2SP key name: not empty, and without Unicode spaces, `+` or control characters."""
    return bool(re.fullmatch(r"[^\s+\x00-\x1f]+", name.decode()))


def is_utf8(data, code, message):
    try:
        data.decode()
    except UnicodeDecodeError:
        raise NotVerified(code, message) from None
