# mypy: disable-error-code="no-untyped-call"
"""Verifies the receipt of a layer 2 response, using quorate_verify.

    policy = open("policy.txt", "rb").read()
    request = parse_request(open("request.http", "rb").read())
    response = parse_response(open("response.http", "rb").read(), request.method)
    verdict = verify_receipt(policy, request, response)

A final receipt (`Quorate-Final`) is a quorum's proof, and gives a Verdict. A soft receipt is only
the sequencer's promise, and gives a Promise. docs/guide/layer2.md explains both. Every failure
raises NotVerified.
"""

from __future__ import annotations

import base64
import re
from dataclasses import dataclass
from types import SimpleNamespace

from quorate_verify import (
    KEY,
    NOT_IN_LOG,
    Policy,
    Proof,
    Request,
    Response,
    Verdict,
    byte_sequence,
    coverage,
    digest,
    exchange,
    is_signed,
    is_sound,
    need,
    number,
    request_lines,
    required,
    response_lines,
    root_of,
    sha256,
    signers_of,
    single,
    unbase64,
)

MARK = b"# quorate-layer2/"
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
    policy = text if isinstance(text, Policy) else Policy(text)
    sequencers = members_of(policy.text)
    need(sequencers, "receipt-no-layer", "the policy names no sequencer")
    final = single(response.fields, b"quorate-final")
    if final is not None:
        return verify_final(policy, byte_sequence(final), request, response)
    soft = required(response.fields, b"quorate-soft")
    return verify_soft(policy, sequencers, soft, request, response)


def members_of(text: bytes) -> dict[bytes, bytes]:
    """Parses the sequencers' names and keys from the policy's comments."""
    sequencers: dict[bytes, bytes] = {}
    for line in text.split(b"\n"):
        if line.startswith(MARK):
            match = re.fullmatch(rb"1 ([a-z][a-z0-9-]{0,31}) (\S+)", line[len(MARK):])
            key = match and unbase64(match[2])
            valid = key and len(key) == 32 and is_sound(key)
            need(valid, "policy-layer2", "a layer 2 line is malformed or unknown")
            assert match and key  # `need` has checked this, but mypy cannot know that.
            is_new = match[1] not in sequencers and key not in sequencers.values()
            need(is_new, "policy-layer2", "two sequencers have the same name or key")
            sequencers[match[1]] = key
    return sequencers


def outcome(
    policy: Policy, request: Request, response: Response, position: int, time: int, salt: bytes
) -> tuple[bytes, bool]:
    """Returns the Merkle leaf of an exchange, and whether the request had an idempotency key."""
    covers = single(response.fields, b"quorate-covers")
    extra_request, extra_response = ([], []) if covers is None else coverage(covers)
    lines = request_lines(request, policy.authority, extra_request)
    lines += response_lines(request, response, extra_response)
    hashed = base64.b64encode(sha256(salt + exchange(response.status, lines)))
    leaf = b"quorate-outcome/1\nplace %d\ntime %d\nexchange %s\n" % (position, time, hashed)
    key = single(request.fields, b"idempotency-key")
    fresh = key is not None and bool(KEY.fullmatch(key))
    return sha256(b"\x00" + leaf), fresh


def verify_soft(
    policy: Policy, keys: dict[bytes, bytes], value: bytes, request: Request, response: Response
) -> Promise:
    """Verifies `Quorate-Soft`, which the leader and, optionally, its standby have signed."""
    parts = [part.partition(b"=") for part in value.split(b", ")]
    names = [name for name, _, _ in parts]
    check_form(names in (SOFT, SOFT[:-2]), "order of members")
    params = {name.decode(): value for name, _, value in parts}
    numbers = {}
    for name in ("place", "time", "epoch", "first", "next", "clock", "end", "hold"):
        numbers[name] = number(params[name])
        check_form(numbers[name] is not None, name)
    sized = {"salt": 16, "chain": 32, "promise": 64, **({"seal": 64} if "seal" in params else {})}
    raw = {name: byte_sequence(params[name]) for name in sized}
    for name, length in sized.items():
        check_form(raw[name] is not None and len(raw[name]) == length, name)
    check_form(re.fullmatch(rb'"[0-9a-f]{32}"', params["id"]), "id")
    check_form(params["stored"] in (b"synced", b"written"), "stored")
    check_form(re.fullmatch(rb"\(.*\)", params["path"]), "path")
    path = [byte_sequence(part) for part in params["path"][1:-1].split(b" ") if part]
    check_form(len(path) <= 32 and all(node and len(node) == 32 for node in path), "path")
    position, first, after = numbers["place"], numbers["first"], numbers["next"]
    leaf, fresh = outcome(policy, request, response, position, numbers["time"], raw["salt"])
    inside = first <= position < after
    inclusion = SimpleNamespace(index=position - first, size=after - first, path=path)
    root = root_of(leaf, inclusion) if inside else None
    need(root is not None, "receipt-other", "the receipt is for a different request or response")
    assert root is not None
    seal = b"%s\nepoch %d\nfirst %d\nnext %d\nchain %s\noutcomes %s\n" % (
        policy.origin, numbers["epoch"], first, after, params["chain"][1:-1],
        base64.b64encode(root),
    )
    times = numbers["clock"], numbers["end"], numbers["hold"]
    seal += b"clock %d\nend %d\nhold %d\nstored %s\n" % (*times, params["stored"])
    signers = [(params["by"], b"quorate-promise/1\n", raw["promise"])]
    if "seal" in params:
        signers.append((params["with"], b"quorate-seal/1\n", raw["seal"]))
    known = all(name in keys for name, _, _ in signers) and params["by"] != params.get("with")
    need(known, "receipt-stranger", "a signer is not a sequencer in the policy, or signed twice")
    for signer, kind, signature in signers:
        valid = is_signed(keys[signer], kind + seal, signature)
        need(valid, "receipt-signature", f"the signature of {signer.decode()} is invalid")
    return Promise(
        receipt=params["id"][1:-1].decode(), sequencer=params["by"].decode(),
        standby=params["with"].decode() if "with" in params else None, place=position,
        final_by=numbers["time"] + max(0, numbers["end"] - numbers["clock"]),
        fresh=fresh, development=policy.development, time=numbers["time"], epoch=numbers["epoch"],
        synced=params["stored"] == b"synced",
    )


def verify_final(
    policy: Policy, text: bytes | None, request: Request, response: Response
) -> Verdict:
    """Verifies `Quorate-Final`: the replicas' proof of a batch that includes the exchange."""
    lines = (text or b"").split(b"\n")
    check_form(lines[0] == b"quorate-final/1" and len(lines) > 8, "quorate-final/1")
    prefixes = (b"place ", b"time ", b"salt ", b"path", b"entry ", b"exchange ")
    for line, prefix in zip(lines[1:], prefixes):
        check_form(line.startswith(prefix), prefix.decode().strip())
    position, time, salt = number(lines[1][6:]), number(lines[2][5:]), unbase64(lines[3][5:])
    valid = position is not None and time is not None and salt and len(salt) == 16
    check_form(valid, "place, time or salt")
    check_form(re.fullmatch(rb"path( \S+)*", lines[4]), "path")
    path = [unbase64(node) for node in lines[4].split(b" ")[1:]]
    check_form(len(path) <= 32 and all(node and len(node) == 32 for node in path), "path")
    entry = lines[5].split(b" ")[1:]
    check_form(len(entry) == 5, "entry")
    index, epoch, entry_time = (number(part) for part in entry[:3])
    state, entry_salt = (unbase64(part) for part in entry[3:])
    check_form(None not in (index, epoch, entry_time) and state and len(state) == 32, "entry")
    check_form(entry_salt and len(entry_salt) == 16, "entry")
    count = number(lines[6][9:])
    check_form(count and len(lines) > 7 + count, "exchange")
    exchange_lines, rest = lines[7 : 7 + count], lines[7 + count :]
    check_form(rest[0].startswith(b"answer "), "answer")
    count = number(rest[0][7:])
    check_form(count and len(rest) > 1 + count, "answer")
    answer, proof = b"\n".join(rest[1 : 1 + count]), Proof(wrapped(b"\n".join(rest[1 + count :])))
    hashed = digest(entry_salt + b"\n".join(exchange_lines))
    leaf = b"quorate-exchange/1\nindex %d\nepoch %d\ntime %d\nstate sha-256=:%s:\nexchange %s\n" % (
        index, epoch, entry_time, base64.b64encode(state), hashed,
    )
    need(proof.index == index, "index-differs", f"the proof is for entry {proof.index}")
    root = root_of(sha256(b"\x00" + leaf), proof)
    need(root == proof.root, "not-in-log", NOT_IN_LOG)
    names, replicas = signers_of(policy, proof)
    expected = [
        b'"@method";req: POST', b'"@authority";req: ' + policy.authority, b'"@path";req: ' + BATCH,
    ]
    valid = exchange_lines[:3] == expected and b'"@status": 200' in exchange_lines
    valid = valid and b'"content-digest": ' + digest(answer) in exchange_lines
    pattern = rb"quorate-batch/1\nresult executed\nfirst (\d+)\ncount (\d+)\noutcomes (\S+)\n"
    batch = re.match(pattern, answer) if valid else None
    need(batch, "receipt-not-executed", "the quorum did not execute that batch")
    assert batch
    first, count, outcomes = int(batch[1]), int(batch[2]), unbase64(batch[3])
    inside = first <= position < first + count
    need(inside, "receipt-not-executed", "the position is not in that batch")
    leaf, fresh = outcome(policy, request, response, position, time, salt)
    inclusion = SimpleNamespace(index=position - first, size=count, path=path)
    valid = root_of(leaf, inclusion) == outcomes
    need(valid, "receipt-other", "the receipt is for a different request or response")
    return Verdict(
        signers=len(names), replicas=replicas, names=names, index=index, epoch=epoch,
        time=entry_time, state=state, size=proof.size, root=root, fresh=fresh,
        development=policy.development, place=position,
    )


def check_form(valid: object, name: str) -> None:
    need(valid, "receipt-malformed", f"the receipt is malformed: {name}")


def wrapped(data: bytes) -> bytes:
    return b":" + base64.b64encode(data) + b":"
