"""Asks for reads that are not ordered, and verifies their proofs. See docs/tasks/reads.md."""

from __future__ import annotations

import re
from dataclasses import dataclass, replace

from .errors import READ_MALFORMED, Unsendable
from .receipt import MARK
from .verifier import (
    COSIGNER,
    READ,
    READS,
    Group,
    Inclusion,
    Policy,
    Request,
    Response,
    Verdict,
    byte_sequence,
    chain_for,
    check_bound_headers,
    check_within_epoch,
    comments,
    every,
    exchange,
    exchange_lines,
    is_fresh,
    is_key_name,
    is_signed,
    is_utf8,
    named_epoch,
    need,
    number,
    own_number,
    owner_of,
    present,
    required,
    root_of,
    sha256,
    sized,
    unbase64,
    wrapped,
)

READ_PROOF = b"quorate-read-proof"
PROOF = re.compile(
    rb"quorate-read-proof/1\nkind (.+)\nposition (.+)\nreads (.+)\n((?:.+\n){0,63})\n((?:.+\n)+)"
)
SIGNATURES_MAX = 256
SIGNATURE_LINE = re.compile("— ([^ ]+) (.+)".encode())
MALFORMED = "field-malformed", "the header `quorate-read-proof` is malformed, or of another kind"


@dataclass
class ReadVerdict(Verdict):
    """Replicas answered after entry `index`. `size` and `root` describe their batch, not a log."""

    read: str = "after"  # or "current"
    site: str | None = None  # With sites, it is the one that proves an `after` read.

    def __str__(self) -> str:
        site = f", in site {self.site}" if self.site else ""
        age = "current at" if self.read == "current" and self.fresh else "as of"
        entry = f"entry {self.index}"
        return super().__str__().replace(f", {entry}", f"{site}, {age} {entry}, not logged")


@dataclass
class ReadQuorum:
    """The signers that one kind of read needs (rule `read-signers`)."""

    sites: dict[str | None, set[bytes]]  # the cosign keys; a chain without sites has one, unnamed
    sites_needed: int
    signers_needed: int  # in each of those sites
    replicas: int  # Replicas sign this number, so a shorter policy lowers no threshold.

    @classmethod
    def of(cls, policy: Policy, kind: bytes) -> ReadQuorum | None:
        """Returns None if the policy accepts no such proof. For groups, pass one part."""
        top = policy.quorum
        declared = [it[2:] for it in comments(policy.text, b"sites") if it.startswith(b"1 ")]
        count = number(declared[0]) if declared else 1
        if not isinstance(top, Group) or not count or b"\n" + MARK in b"\n" + policy.text:
            return None
        groups = top.members if declared and top.threshold == 1 else [top]
        size, is_bft = len(groups[0].witnesses()), policy.origin.split(b"/")[3] == b"bft"
        faulty = (size - 1) // (3 if is_bft else 2)
        quorum = (size + (faulty if is_bft else 0)) // 2 + 1
        is_standard = faulty > 0 and all(
            isinstance(it, Group) and (it.depth, len(it.members), it.threshold) == (1, size, quorum)
            for it in groups
        )
        if not is_standard or (kind == b"current" and len(groups) != count):
            return None
        names = {id(it): name.decode() for name, it in policy.names.items() if declared}
        sites = {names.get(id(it)): {key for _, key in it.witnesses()} for it in groups}
        if kind != b"current":
            return cls(sites, 1, faulty + 1, count * size)
        # Two majorities may share only a Byzantine replica, and any one site can prove a write.
        return cls(sites, count, quorum if is_bft else size, count * size)

    def proving_sites(self, signed: set[bytes]) -> list[str | None]:
        """Returns the sites with enough signers, or none if they are too few."""
        sites = [it for it, keys in self.sites.items() if len(keys & signed) >= self.signers_needed]
        return sites if len(sites) >= self.sites_needed else []


def parse_kind(value: bytes) -> tuple[bytes, int] | None:
    """Returns the kind's name, and the lowest index at which it may be answered."""
    if value == b"current":
        return value, 0
    floor = number(value[6:]) if value.startswith(b"after=") else None
    return None if floor is None else (b"after", floor)


def check_read(read: str | None) -> None:
    if read is not None and not (isinstance(read, str) and parse_kind(read.encode())):
        raise ValueError(f"read must be current or after=N, not {read!r}")


@dataclass(frozen=True)
class Freshness:
    """How recent the response to a request must be."""

    kind: bytes | None = None  # Without a kind, the request is ordered.
    floor: int = 0  # the lowest entry that may answer, even if the request is ordered

    @classmethod
    def of(cls, request: Request, option: str | None) -> Freshness:
        """Combines `Quorate-Read` and the option, so that neither weakens the other."""
        values = [option.encode()] if option else []
        if headers := every(request.fields, READ):
            values.append(b", ".join(headers))
        asked = [it for it in map(parse_kind, values) if it]
        if len(asked) < len(values):
            raise Unsendable(*READ_MALFORMED)
        if not asked or request.method not in READS:
            return cls()
        return cls(b"current" if b"current" in values else b"after", max(it[1] for it in asked))


def with_read(policy: Policy, request: Request, freshness: Freshness, is_allowed: bool) -> Request:
    """Sets `Quorate-Read`, or removes it from a request that has to be ordered.

    `is_allowed` says that the client has just generated the key, and will not sign the request.
    """
    headers, kind = [it for it in request.fields if it[0].lower() != READ], freshness.kind
    if kind and is_allowed and not request.body and not every(headers, b"signature"):
        part = policy.for_request(request)
        if part and ReadQuorum.of(part, kind):
            headers.append((READ, kind if kind == b"current" else b"after=%d" % freshness.floor))
    return replace(request, fields=headers)


def has_read_proof(response: Response) -> bool:
    return bool(every(response.fields, READ_PROOF))


def verify_read(policy: Policy, request: Request, response: Response) -> ReadVerdict:
    """Checks a read proof of the kind that the request's `Quorate-Read` asks for."""
    chain = chain_for(policy, request)
    policy = owner_of(chain.at(named_epoch(response)) or chain.newest, request)
    malformed = "field-malformed", "the header `quorate-read` is malformed"
    kind, floor = present(parse_kind(required(request.fields, READ)), *malformed)
    need(request.method in READS, *malformed)
    lines = exchange_lines(policy, request, response)
    index, epoch, time = (own_number(response.fields, name) for name in ("index", "epoch", "time"))
    state = required(response.fields, b"quorate-state")
    sized(state[8:] if state.startswith(b"sha-256=") else b"", 32, "quorate-state")
    salt = sized(required(response.fields, b"quorate-salt"), 16, "quorate-salt")
    inclusion, signatures = parse_proof(required(response.fields, READ_PROOF), kind)
    need(index >= floor, "index-differs", f"the proof is for entry {index}, before entry {floor}")
    leaf = sha256(b"\x00" + sha256(salt + exchange(response.status, lines)))
    root = present(root_of(leaf, inclusion), *MALFORMED)
    quorum = present(ReadQuorum.of(policy, kind), "quorum-missing", "the policy has no such reads")
    text = b"quorate-reads/1\n%s\nkind %s\nreplicas %d\n" % (policy.origin, kind, quorum.replicas)
    text += b"index %d\nepoch %d\nstate %s\ntime %d\n" % (index, epoch, state, time)
    text += b"reads %d\nroot sha-256=%s\n" % (inclusion.size, wrapped(root))
    signed = signing_keys(policy, text, signatures)
    sites = quorum.proving_sites(signed)
    too_few = f"{len(signed)} of {quorum.replicas} replicas signed, which does not prove this read"
    need(sites, "quorum-missing", too_few)
    check_bound_headers(policy, request, response, salt)
    # A read's time is the gateway's clock, which may be long after the last entry.
    check_within_epoch(chain, policy, index, time=None)
    names = [name.decode() for (name, _), (_, key) in policy.keys.items() if key in signed]
    verdict = ReadVerdict(
        signers=len(names), replicas=quorum.replicas, names=names, index=index, epoch=epoch,
        time=time, state=state, size=inclusion.size, root=root, fresh=is_fresh(request),
        development=policy.development, origin=policy.origin, read=kind.decode(),
        site=None if kind == b"current" else sites[0],
    )
    verdict.ended = policy is not chain.newest
    return verdict


def parse_proof(value: bytes, kind: bytes) -> tuple[Inclusion, list[bytes]]:
    """Returns the path and the signature lines."""
    text = present(byte_sequence(value), *MALFORMED)
    need(len(text) <= 65536, *MALFORMED)
    is_utf8(text, *MALFORMED)
    stated, position, reads, path, signatures = present(PROOF.fullmatch(text), *MALFORMED).groups()
    need(stated == kind and signatures.count(b"\n") <= SIGNATURES_MAX, *MALFORMED)
    index, size = (present(number(it), *MALFORMED) for it in (position, reads))
    hashes = [present(unbase64(line, 32), *MALFORMED) for line in path.split(b"\n")[:-1]]
    return Inclusion(index, size, hashes), signatures.split(b"\n")[:-1]


def signing_keys(policy: Policy, text: bytes, lines: list[bytes]) -> set[bytes]:
    """Ignores unknown keys. One invalid signature from a known key invalidates the proof."""
    signed = set()
    for line in lines:
        name, encoded = present(SIGNATURE_LINE.fullmatch(line), *MALFORMED).groups()
        data = present(unbase64(encoded), *MALFORMED)
        need(is_key_name(name) and len(data) > 4, *MALFORMED)
        kind, key = policy.keys.get((name, data[:4]), (None, b""))
        if kind == COSIGNER:
            valid = len(data) == 68 and is_signed(key, text, data[4:])
            need(valid, "signature-wrong", f"the signature of {name!r} is invalid")
            signed.add(key)
    return signed
