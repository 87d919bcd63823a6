"""Verifies the receipt of a layer 2 response.

    policy = open("policy.txt", "rb").read()
    request = parse_request(open("request.http", "rb").read())
    response = parse_response(open("response.http", "rb").read(), request.method)
    verdict = verify_receipt(policy, request, response)

A final receipt (`Quorate-Final`) is a quorum's proof, and gives a Verdict. A soft receipt is only
the sequencer's promise, and gives a Promise. docs/modes/layer2.md explains both. Every failure
raises NotVerified.
"""

from __future__ import annotations

import base64
import re
from dataclasses import dataclass, replace
from typing import TypeVar

from .verifier import (
    Entry,
    Inclusion,
    NotVerified,
    Policy,
    Proof,
    Request,
    Response,
    Verdict,
    byte_sequence,
    check_bound_headers,
    check_floor,
    check_within_epoch,
    digest,
    every,
    exchange,
    exchange_lines,
    floor_of,
    is_fresh,
    is_signed,
    is_sound,
    is_utf8,
    need,
    number,
    owner_of,
    present,
    required,
    root_of,
    sha256,
    single,
    unbase64,
    verify_entry,
    wrapped,
)

T = TypeVar("T")

NAME = rb"[a-z][a-z0-9-]{0,31}"
OTHER = "receipt-other", "the receipt is for a different request or response"
NO_LAYER = "receipt-no-layer", "the policy names no sequencer"
MARK = b"# quorate-layer2/"
REMOVED_MARK = b"# quorate-layer2-removed/"
LINES_MAX = 128  # for all sequencers in the life of a chain
BATCH = b"/.well-known/quorate-layer2/batch"
SOFT = (
    b"id place time salt path epoch first next chain clock end hold stored by promise with seal"
).split()


@dataclass
class Promise:
    """A sequencer's signed promise. `str` gives the line that `quorate verify` prints."""

    receipt: str
    sequencer: str
    standby: str | None  # None if no standby has stored the response
    place: int  # the request's position
    final_by: int  # in Unix milliseconds
    fresh: bool
    development: bool
    time: int = 0  # when the sequencer executed the request, in Unix milliseconds
    epoch: int = 0  # the leader's term
    synced: bool = False  # whether the signers' disks were synced

    verified = False  # No quorum has confirmed a promise.
    ended = False  # If a signer was removed, the promise is only as safe as its old key.

    def __str__(self) -> str:
        fresh = "" if self.fresh else ", not fresh"
        alone = " alone" if self.standby is None else ""
        seconds = self.final_by // 1000 % 86400
        by = f"{seconds // 3600:02}:{seconds // 60 % 60:02}:{seconds % 60:02} UTC"
        development = " (development keys)" if self.development else ""
        return (
            f"soft{fresh}: sequencer {self.sequencer}{alone}, final by {by}, "
            f"receipt {self.receipt}{development}"
        )


def verify_receipt(text: bytes | Policy, request: Request, response: Response) -> Verdict | Promise:
    """Verifies the response's final receipt if it has one, and otherwise its soft receipt."""
    return verify_since(0, text if isinstance(text, Policy) else Policy(text), request, response)


def verify_since(
    since: int, pinned: Policy, request: Request, response: Response
) -> Verdict | Promise:
    """Like `verify_receipt`, but no policy before the epoch `since` counts for a final receipt."""
    chain = owner_of(pinned, request)
    need(members_of(chain.text), *NO_LAYER)
    final = single(response.fields, b"quorate-final")
    if final is not None:
        return verify_final(chain, byte_sequence(final), request, response, since)
    later = (it.policy for it in reversed(chain.proofs))
    policy = next((it for it in later if not has_removed_signer(it, response)), chain.first)
    soft = required(response.fields, b"quorate-soft")
    promise = verify_soft(policy, members_of(policy.text), soft, request, response)
    promise.ended = policy is not chain.newest
    return promise


def verify_live_receipt(
    since: int, chain: Policy, request: Request, response: Response
) -> Verdict | Promise:
    """Verifies the receipt of a request that was made when `since` was the newest known epoch."""
    if every(response.fields, b"quorate-final"):
        try:
            return verify_since(since, chain, request, response)
        except NotVerified as error:
            # A retry may get a proof by former members. Only the promise beside it counts.
            if batch_epoch(response) >= since or error.code == "receipt-malformed":
                raise
    return verify_receipt(chain.newest, request, without_final(response))


def without_final(response: Response) -> Response:
    headers = [it for it in response.fields if it[0].lower() != b"quorate-final"]
    return replace(response, fields=headers)


def has_removed_signer(policy: Policy, response: Response) -> bool:
    """Returns whether the soft receipt names a removed sequencer. It verifies nothing."""
    soft = b", ".join(every(response.fields, b"quorate-soft"))
    _, removed = parse_sequencers(policy.text)
    return not removed.isdisjoint(re.findall(rb", (?:by|with)=(%s)" % NAME, soft))


def batch_epoch(response: Response) -> int:
    """Returns the epoch that the final receipt names, or else 0. It verifies nothing."""
    text = byte_sequence(b",".join(every(response.fields, b"quorate-final"))) or b""
    entry = re.match(rb"(?:.*\n){5}entry \S+ (\S+)", text)
    return (number(entry[1]) or 0) if entry else 0


def salt_of_receipt(response: Response) -> bytes:
    """Returns the request's salt from the receipt that `verify_receipt` has accepted."""
    final = single(response.fields, b"quorate-final")
    if final is not None:
        line = parsed(byte_sequence(final), "quorate-final").split(b"\n")[3]
        return parsed(unbase64(line.removeprefix(b"salt "), 16), "salt")
    member = required(response.fields, b"quorate-soft").split(b", ")[SOFT.index(b"salt")]
    return parsed(byte_sequence(member.removeprefix(b"salt="), 16), "salt")


def members_of(text: bytes) -> dict[bytes, bytes]:
    """Returns the names and keys of the sequencers that were not removed."""
    sequencers, removed = parse_sequencers(text)
    return {name: key for name, key in sequencers.items() if name not in removed}


def parse_sequencers(text: bytes) -> tuple[dict[bytes, bytes], set[bytes]]:
    """Returns all sequencers that a chain has had, and the names of the removed ones."""
    sequencers: dict[bytes, bytes] = {}
    removed: set[bytes] = set()
    malformed = "policy-layer2", "a layer 2 line is malformed or unknown"
    for line in text.split(b"\n"):
        if line.startswith((MARK, REMOVED_MARK)):
            rest = line.partition(b"/")[2]
            match = present(re.fullmatch(rb"1 (%s) (\S+)" % NAME, rest), *malformed)
            key = present(unbase64(match[2], 32), *malformed)
            need(is_sound(key) and len(sequencers) < LINES_MAX, *malformed)
            is_new = match[1] not in sequencers and key not in sequencers.values()
            need(is_new, "policy-layer2", "two sequencers have the same name or key")
            sequencers[match[1]] = key
            if line.startswith(REMOVED_MARK):
                removed.add(match[1])
    count = len(sequencers) - len(removed)
    valid = not sequencers or 2 <= count <= 8
    need(valid, "policy-layer2", f"layer 2 needs 2 to 8 sequencers; found {count}")
    return sequencers, removed


def outcome(
    policy: Policy, request: Request, response: Response, position: int, time: int, salt: bytes
) -> tuple[bytes, bool]:
    """Returns the Merkle leaf of an exchange, and whether the request had an idempotency key."""
    text = exchange(response.status, exchange_lines(policy, request, response))
    check_bound_headers(policy, request, response, salt)
    hashed = base64.b64encode(sha256(salt + text))
    leaf = b"quorate-outcome/1\nplace %d\ntime %d\nexchange %s\n" % (position, time, hashed)
    return sha256(b"\x00" + leaf), is_fresh(request)


def verify_soft(
    policy: Policy, keys: dict[bytes, bytes], value: bytes, request: Request, response: Response
) -> Promise:
    """Verifies `Quorate-Soft`, which the leader and, optionally, its standby have signed."""
    parts = [part.partition(b"=") for part in value.split(b", ")]
    check_form([name for name, _, _ in parts] in (SOFT, SOFT[:-2]), "order of members")
    params = {name.decode(): value for name, _, value in parts}
    names = "place", "time", "epoch", "first", "next", "clock", "end", "hold"
    position, time, epoch, first, after, clock, end, hold = (
        parsed(number(params[name]), name) for name in names
    )
    sized = {"salt": 16, "chain": 32, "promise": 64, **({"seal": 64} if "seal" in params else {})}
    raw = {name: parsed(byte_sequence(params[name], size), name) for name, size in sized.items()}
    check_form(re.fullmatch(rb'"[0-9a-f]{32}"', params["id"]), "id")
    check_form(params["stored"] in (b"synced", b"written"), "stored")
    check_form(re.fullmatch(rb"\(.*\)", params["path"]), "path")
    nodes = [] if params["path"] == b"()" else params["path"][1:-1].split(b" ")
    check_form(len(nodes) <= 32, "path")
    path = [parsed(byte_sequence(node, 32), "path") for node in nodes]
    signers = [(params["by"], b"quorate-promise/1\n", raw["promise"])]
    if "seal" in params:
        signers.append((params["with"], b"quorate-seal/1\n", raw["seal"]))
    check_form(all(re.fullmatch(NAME, signer) for signer, _, _ in signers), "by or with")
    leaf, fresh = outcome(policy, request, response, position, time, raw["salt"])
    root = present(root_of(leaf, Inclusion(position - first, after - first, path)), *OTHER)
    seal = b"%s\nepoch %d\nfirst %d\nnext %d\nchain %s\noutcomes %s\n" % (
        policy.origin, epoch, first, after, params["chain"][1:-1], base64.b64encode(root),
    )
    seal += b"clock %d\nend %d\nhold %d\nstored %s\n" % (clock, end, hold, params["stored"])
    unused = dict(keys)
    for signer, kind, signature in signers:
        unknown = "a signer is not a sequencer in the policy, or signed twice"
        key = present(unused.pop(signer, None), "receipt-stranger", unknown)
        valid = is_signed(key, kind + seal, signature)
        need(valid, "receipt-signature", f"the signature of {signer.decode()} is invalid")
    return Promise(
        receipt=params["id"][1:-1].decode(), sequencer=params["by"].decode(),
        standby=params["with"].decode() if "with" in params else None, place=position,
        final_by=time + max(0, end - clock), fresh=fresh, development=policy.development,
        time=time, epoch=epoch, synced=params["stored"] == b"synced",
    )


def verify_final(
    policy: Policy, text: bytes | None, request: Request, response: Response, since: int = 0
) -> Verdict:
    """Verifies `Quorate-Final`: the replicas' proof of a batch that includes the exchange."""
    text = parsed(text, "quorate-final")
    is_utf8(text, "receipt-malformed", "the receipt is malformed: quorate-final")
    lines = text.split(b"\n")
    check_form(lines[0] == b"quorate-final/1" and len(lines) > 8, "quorate-final/1")
    prefixes = (b"place ", b"time ", b"salt ", b"path", b"entry ")
    for line, prefix in zip(lines[1:], prefixes):
        check_form(line.startswith(prefix), prefix.decode().strip())
    position, time = parsed(number(lines[1][6:]), "place"), parsed(number(lines[2][5:]), "time")
    salt = parsed(unbase64(lines[3][5:], 16), "salt")
    label, *nodes = lines[4].split(b" ")
    check_form(label == b"path" and len(nodes) <= 32, "path")
    path = [parsed(unbase64(node, 32), "path") for node in nodes]
    batch_exchange, rest = take_section(lines[6:], "exchange")
    answer, rest = take_section(rest, "answer")
    entry = parse_entry(lines[5], batch_exchange)
    proof = Proof(wrapped(b"\n".join(rest)))
    signing = policy.for_proof(max(entry.epoch, since), proof.size)
    need((signing.epoch or 0) >= since, "quorum-missing", "the policy ended before the request")
    need(members_of(signing.text), *NO_LAYER)
    names, replicas = verify_entry(signing, entry, proof)
    first, count, outcomes = executed_batch(signing, batch_exchange, answer)
    leaf, fresh = outcome(signing, request, response, position, time, salt)
    need(first <= position, "receipt-not-executed", "the position is not in that batch")
    need(root_of(leaf, Inclusion(position - first, count, path)) == outcomes, *OTHER)
    verdict = Verdict(
        signers=len(names), replicas=replicas, names=names, index=entry.index, epoch=entry.epoch,
        time=entry.time, state=entry.state, size=proof.size, root=proof.root, fresh=fresh,
        development=policy.development, place=position, origin=policy.origin,
    )
    check_floor(verdict, response, floor_of(request))
    # Only the batch's time counts, because the sequencer's clock may be ahead.
    check_within_epoch(policy, signing, entry.index, entry.time)
    verdict.ended = signing is not policy.newest
    return verdict


def take_section(lines: list[bytes], name: str) -> tuple[bytes, list[bytes]]:
    """Parses `NAME COUNT` and that many lines. Returns their text, and the remaining lines."""
    label, _, stated = lines[0].partition(b" ")
    count = parsed(number(stated), name)
    check_form(label == name.encode() and 0 < count < len(lines) - 1, name)
    return b"\n".join(lines[1 : 1 + count]), lines[1 + count :]


def parse_entry(line: bytes, batch_exchange: bytes) -> Entry:
    words = line.split(b" ")[1:]
    check_form(len(words) == 5, "entry")
    index, epoch, time = (parsed(number(word), "entry") for word in words[:3])
    state, salt = parsed(unbase64(words[3], 32), "entry"), parsed(unbase64(words[4], 16), "entry")
    return Entry(index, epoch, time, state, salt, batch_exchange)


def executed_batch(policy: Policy, batch_exchange: bytes, answer: bytes) -> tuple[int, int, bytes]:
    """Returns the first position, the size and the root of a batch that the replicas executed."""
    failed = "receipt-not-executed", "the quorum did not execute that batch"
    lines = batch_exchange.split(b"\n")
    expected = [
        b'"@method";req: POST', b'"@authority";req: ' + policy.authority, b'"@path";req: ' + BATCH,
    ]
    need(lines[:3] == expected and b'"@status": 200' in lines, *failed)
    need(b'"content-digest": ' + digest(answer) in lines, *failed)
    pattern = rb"quorate-batch/1\nresult executed\nfirst (.*)\ncount (.*)\noutcomes (.*)"
    batch = present(re.match(pattern, answer), *failed)
    first, count = present(number(batch[1]), *failed), present(number(batch[2]), *failed)
    return first, count, present(unbase64(batch[3], 32), *failed)


def check_form(valid: object, name: str) -> None:
    need(valid, "receipt-malformed", f"the receipt is malformed: {name}")


def parsed(value: T | None, name: str) -> T:
    return present(value, "receipt-malformed", f"the receipt is malformed: {name}")
