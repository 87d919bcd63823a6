# mypy: disable-error-code="no-untyped-call"
"""Verifies what a sequencer of layer 2 answered, beside quorate_verify.

    policy = open("policy.txt", "rb").read()
    request = parse_request(open("request.http", "rb").read())
    response = parse_response(open("response.http", "rb").read(), request.method)
    verdict = verify_receipt(policy, request, response)

docs/layer2.md has both receipts. With `Quorate-Final` a quorum stands behind the answer, and the
verdict is one of quorate_verify; else it is the sequencer's promise, a Promise. Whatever is wrong
is raised as NotVerified.
"""

from __future__ import annotations

import base64
import re
from dataclasses import dataclass
from types import SimpleNamespace

from quorate_verify import (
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
    """A sequencer stands behind an answer. `str` gives the line that `quorate verify` prints."""

    receipt: str
    sequencer: str
    standby: str | None  # None where the sequencer has the answer alone
    place: int
    final_by: int  # in Unix milliseconds
    fresh: bool
    development: bool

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


def verify_receipt(text: bytes, request: Request, response: Response) -> Verdict | Promise:
    """Checks the final receipt of a response where it has one, else the soft one."""
    policy, members = Policy(text), members_of(text)
    need(members, "receipt-no-layer", "the policy names no sequencer")
    final = single(response.fields, b"quorate-final")
    if final is not None:
        return verify_final(policy, byte_sequence(final), request, response)
    soft = required(response.fields, b"quorate-soft")
    return verify_soft(policy, members, soft, request, response)


def members_of(text: bytes) -> dict[bytes, bytes]:
    """The sequencers' keys by their names, as the policy's comments have them."""
    members: dict[bytes, bytes] = {}
    for line in text.split(b"\n"):
        if line.startswith(MARK):
            match = re.fullmatch(rb"1 ([a-z][a-z0-9-]{0,31}) (\S+)", line[len(MARK):])
            key = match and unbase64(match[2])
            right = key and len(key) == 32 and is_sound(key)
            need(right, "policy-layer2", "a line about layer 2 that is none")
            assert match and key  # as `need` made sure; its module has no types to say so
            fresh = match[1] not in members and key not in members.values()
            need(fresh, "policy-layer2", "a member of layer 2 stands twice")
            members[match[1]] = key
    return members


def outcome(
    policy: Policy, request: Request, response: Response, place: int, time: int, salt: bytes
) -> tuple[bytes, bool]:
    """The leaf that stands for an exchange, and whether the request held a key."""
    covers = single(response.fields, b"quorate-covers")
    more_asked, more_answered = ([], []) if covers is None else coverage(covers)
    lines = request_lines(request, policy.authority, more_asked)
    lines += response_lines(request, response, more_answered)
    hashed = base64.b64encode(sha256(salt + exchange(response.status, lines)))
    leaf = b"quorate-outcome/1\nplace %d\ntime %d\nexchange %s\n" % (place, time, hashed)
    key = single(request.fields, b"idempotency-key")
    form = rb'[!#-\[\]-~]+|"([ !#-\[\]-~]|\\["\\])*"'
    fresh = key is not None and bool(re.fullmatch(form, key))
    return sha256(b"\x00" + leaf), fresh


def verify_soft(
    policy: Policy, members: dict[bytes, bytes], value: bytes, request: Request, response: Response
) -> Promise:
    """`Quorate-Soft`: the sequencer's word, and that of its standby."""

    def form(right: object, name: str) -> None:
        need(right, "receipt-malformed", f"the receipt is malformed: {name}")

    parts = [part.partition(b"=") for part in value.split(b", ")]
    names = [name for name, _, _ in parts]
    form(names in (SOFT, SOFT[:-2]), "its members")
    told = {name.decode(): value for name, _, value in parts}
    counts = {}
    for name in ("place", "time", "epoch", "first", "next", "clock", "end", "hold"):
        counts[name] = number(told[name])
        form(counts[name] is not None, name)
    sized = {"salt": 16, "chain": 32, "promise": 64, **({"seal": 64} if "seal" in told else {})}
    raw = {name: byte_sequence(told[name]) for name in sized}
    for name, length in sized.items():
        form(raw[name] is not None and len(raw[name]) == length, name)
    form(re.fullmatch(rb'"[0-9a-f]{32}"', told["id"]), "id")
    form(told["stored"] in (b"synced", b"written"), "stored")
    form(re.fullmatch(rb"\(.*\)", told["path"]), "path")
    path = [byte_sequence(part) for part in told["path"][1:-1].split(b" ") if part]
    form(len(path) <= 32 and all(node and len(node) == 32 for node in path), "path")
    leaf, fresh = outcome(policy, request, response, counts["place"], counts["time"], raw["salt"])
    first, after = counts["first"], counts["next"]
    inside = first <= counts["place"] < after
    way = SimpleNamespace(index=counts["place"] - first, size=after - first, path=path)
    root = root_of(leaf, way) if inside else None
    need(root is not None, "receipt-other", "the receipt is about another exchange")
    assert root is not None
    seal = b"%s\nepoch %d\nfirst %d\nnext %d\nchain %s\noutcomes %s\n" % (
        policy.origin, counts["epoch"], first, after, told["chain"][1:-1], base64.b64encode(root),
    )
    times = counts["clock"], counts["end"], counts["hold"]
    seal += b"clock %d\nend %d\nhold %d\nstored %s\n" % (*times, told["stored"])
    signers = [(told["by"], b"quorate-promise/1\n", raw["promise"])]
    if "seal" in told:
        signers.append((told["with"], b"quorate-seal/1\n", raw["seal"]))
    known = all(name in members for name, _, _ in signers) and told["by"] != told.get("with")
    need(known, "receipt-stranger", "a signer is no sequencer of the policy, or signed twice")
    for signer, kind, signature in signers:
        right = is_signed(members[signer], kind + seal, signature)
        need(right, "receipt-signature", f"the signature of {signer.decode()} is wrong")
    return Promise(
        receipt=told["id"][1:-1].decode(), sequencer=told["by"].decode(),
        standby=told["with"].decode() if "with" in told else None, place=counts["place"],
        final_by=counts["time"] + max(0, counts["end"] - counts["clock"]),
        fresh=fresh, development=policy.development,
    )


def verify_final(
    policy: Policy, text: bytes | None, request: Request, response: Response
) -> Verdict:
    """`Quorate-Final`: the replicas' proof of the batch, and the way from the exchange to it."""

    def form(right: object, name: str) -> None:
        need(right, "receipt-malformed", f"the receipt is malformed: {name}")

    lines = (text or b"").split(b"\n")
    form(lines[0] == b"quorate-final/1" and len(lines) > 8, "quorate-final/1")
    heads = (b"place ", b"time ", b"salt ", b"path", b"entry ", b"exchange ")
    for line, head in zip(lines[1:], heads):
        form(line.startswith(head), head.decode().strip())
    place, time, salt = number(lines[1][6:]), number(lines[2][5:]), unbase64(lines[3][5:])
    form(place is not None and time is not None and salt and len(salt) == 16, "place, time or salt")
    form(re.fullmatch(rb"path( \S+)*", lines[4]), "path")
    path = [unbase64(node) for node in lines[4].split(b" ")[1:]]
    form(len(path) <= 32 and all(node and len(node) == 32 for node in path), "path")
    entry = lines[5].split(b" ")[1:]
    form(len(entry) == 5, "entry")
    index, epoch, at = (number(part) for part in entry[:3])
    state, entry_salt = (unbase64(part) for part in entry[3:])
    form(None not in (index, epoch, at) and state and len(state) == 32, "entry")
    form(entry_salt and len(entry_salt) == 16, "entry")
    count = number(lines[6][9:])
    form(count and len(lines) > 7 + count, "exchange")
    taken, rest = lines[7 : 7 + count], lines[7 + count :]
    form(rest[0].startswith(b"answer "), "answer")
    count = number(rest[0][7:])
    form(count and len(rest) > 1 + count, "answer")
    answer, proof = b"\n".join(rest[1 : 1 + count]), Proof(wrapped(b"\n".join(rest[1 + count :])))
    hashed = digest(entry_salt + b"\n".join(taken))
    leaf = b"quorate-exchange/1\nindex %d\nepoch %d\ntime %d\nstate sha-256=:%s:\nexchange %s\n" % (
        index, epoch, at, base64.b64encode(state), hashed,
    )
    need(proof.index == index, "index-differs", f"the proof is for entry {proof.index}")
    root = root_of(sha256(b"\x00" + leaf), proof)
    need(root == proof.root, "not-in-log", "what was answered is not what was agreed")
    names, replicas = signers_of(policy, proof)
    asked = [
        b'"@method";req: POST', b'"@authority";req: ' + policy.authority, b'"@path";req: ' + BATCH,
    ]
    right = taken[:3] == asked and b'"@status": 200' in taken
    right = right and b'"content-digest": ' + digest(answer) in taken
    shape = rb"quorate-batch/1\nresult executed\nfirst (\d+)\ncount (\d+)\noutcomes (\S+)\n"
    batch = re.match(shape, answer) if right else None
    need(batch, "receipt-not-executed", "the replicas executed no such batch")
    assert batch
    first, count, outcomes = int(batch[1]), int(batch[2]), unbase64(batch[3])
    inside = first <= place < first + count
    need(inside, "receipt-not-executed", "the place is not in that batch")
    leaf, fresh = outcome(policy, request, response, place, time, salt)
    way = SimpleNamespace(index=place - first, size=count, path=path)
    need(root_of(leaf, way) == outcomes, "receipt-other", "the receipt is about another exchange")
    return Verdict(
        signers=len(names), replicas=replicas, names=names, index=index, epoch=epoch, time=at,
        state=state, size=proof.size, root=root, fresh=fresh, development=policy.development,
    )


def wrapped(data: bytes) -> bytes:
    return b":" + base64.b64encode(data) + b":"
