"""Generates the proofs around the ends of epochs, which all verifiers share. In clients/python:

    PYTHONPATH=src python3 tests/ended_vectors.py

It also writes their chains. Each head has a tree of its own, because no verifier compares roots.
The expected results are written down here, and no verifier computes them.
"""

import json
from functools import partial

from cluster import CHECKOUT
from group_vectors import DIFFERS, get, saved, tenant_in
from members import FLAT, Members
from quorate_client import Response
from quorate_client.verifier import digest, exchange, exchange_lines, sha256, wrapped
from quorum import POLICY, SALT, TIME_MS, line
from sequencers import answer, rules_with

FOLDER = CHECKOUT / "crates/proof/testdata/epochs"
ENDED, UNKNOWN = "epoch-ended", "log-signature-missing"
RULES = b"# quorate-rules/2\n"
COVERS = [(b"quorate-covers", b"x-shop;req")]
# These are the last entries of epochs 0 and 1. Their times show a comparison in whole seconds.
END, END_MS = 9, TIME_MS + 500
NEXT_END, NEXT_END_MS = 19, END_MS + 60_000
HOURS_LATER_MS = END_MS + 5 * 3_600_000


class History:
    """One first epoch that ends in each of three ways. `rules` are those of epochs 0 and 1."""

    def __init__(self, prefix, rules):
        self.prefix, self.first = prefix, Members(0, RULES + rules[0], count=4)
        later, end = RULES + rules[1], {"index": END, "time": END_MS}
        self.second = self.first.end(1, rules=later, **end)
        self.third = self.second.end(2, rules=later, index=NEXT_END, time=NEXT_END_MS)
        self.next = {
            "change": self.third,
            "split": self.first.split((3, 4), rules=rules[1], **end)[1],
            "recovery": self.first.end(5, b"recover", rules=later, **end),
        }

    def chains(self):
        return {f"{self.prefix}-{kind}.txt": it.chain.decode() for kind, it in self.next.items()}

    def case(self, kind, name, messages, error=None, ended=None):
        request, response = messages
        sent = [(b"host", b"shop.example"), *request.fields]
        received = [*response.fields, (b"content-length", b"3")]
        return {
            "name": f"{kind}: {name}", "chain": f"{self.prefix}-{kind}.txt",
            "request": saved(b"GET %s HTTP/1.1" % request.path, sent),
            "response": saved(b"HTTP/1.1 200 OK", received, response.body), "error": error,
            **({} if error else {"ended": ended}),
        }


PLAIN = History("ended", [FLAT, FLAT])
LAYER2 = History("ended-layer2", [rules_with(2), rules_with(4, 2)])


def request_with(asked=None):
    headers = [("x-shop", tenant_in("g1")), ("idempotency-key", f'"{1:032}"')]
    return get("/", headers + ([("quorate-read", asked)] if asked else []))


def logged(members, index, time, asked=None, **options):
    request = request_with(asked)
    return request, members.prove(request, index, time=time, fields=COVERS, bind=False, **options)


def read(members, index, time, asked="current", signers=3):
    request, kind, state = request_with(asked), asked.partition("=")[0].encode(), digest(b"state")
    response = Response(200, [*COVERS, (b"content-digest", digest(b"tea"))], b"tea")
    root = sha256(b"\x00" + sha256(SALT + exchange(200, exchange_lines(POLICY, request, response))))
    text = b"quorate-reads/1\n%s\nkind %s\nreplicas 4\n" % (members.origin, kind)
    text += b"index %d\nepoch %d\nstate %s\ntime %d\n" % (index, members.epoch, state, time)
    text += b"reads 1\nroot sha-256=%s\n" % wrapped(root)
    proof = b"quorate-read-proof/1\nkind %s\nposition 0\nreads 1\n\n" % kind
    for at in range(signers):
        proof += line(b"r%d" % at, members.labels[at][0] + members.keys[at].sign(text))
    response.fields += [
        (b"quorate-index", b"%d" % index), (b"quorate-epoch", b"%d" % members.epoch),
        (b"quorate-state", state), (b"quorate-time", b"%d" % time),
        (b"quorate-salt", wrapped(SALT)), (b"quorate-read-proof", wrapped(proof)),
    ]
    return request, response


def final(members, index, time, asked=None, sequencer_ms=TIME_MS, **options):
    request, prove = request_with(asked), partial(members.prove, index=index, time=time, **options)
    return request, answer((), prove, request, sequencer_ms, COVERS)


def soft(signers):
    return request_with(), answer(signers, None, request_with(), HOURS_LATER_MS, COVERS)


def entries(history, what, make):
    """Exchanges and the batches of final receipts have the same bounds."""
    old, second = history.first, history.second
    for kind, new in history.next.items():
        case = partial(history.case, kind)
        yield case(f"{what} at both bounds", make(old, END - 1, END_MS), ended=True)
        yield case(f"{what} 1 ms too late", make(old, END - 1, END_MS + 1), ENDED)
        # A head's size selects its policy, and the new members sign the head of a recovery.
        is_recovery = kind == "recovery"
        at_end, beyond = UNKNOWN if is_recovery else ENDED, DIFFERS if kind == "split" else UNKNOWN
        yield case(f"{what} at the end's index", make(old, END, END_MS), at_end)
        yield case(f"{what} beyond the end's index", make(old, END + 1, END_MS), beyond)
        last = make(new if is_recovery else old, END - 1, END_MS, epoch=0, size=END + 1)
        yield case(f"{what} in the end slot", last, ended=not is_recovery)
        retry = make(new, 3, TIME_MS, epoch=0, size=32)
        yield case(f"{what} of epoch 0 under the newest head", retry, ended=False)
        yield case(f"{what} of the newest epoch", make(new, 32, HOURS_LATER_MS), ended=False)
    case = partial(history.case, "change")
    retry = make(second, 3, TIME_MS, epoch=0, size=16)
    yield case(f"{what} of epoch 0 under a head of epoch 1", retry, ended=True)
    last = make(second, NEXT_END - 1, NEXT_END_MS, epoch=0)
    yield case(f"{what} has the bounds of its signers, not of its epoch", last, ended=True)
    yield case(f"{what} at the second end's index", make(second, NEXT_END, NEXT_END_MS), ENDED)
    late = make(second, 3, NEXT_END_MS + 1)
    yield case(f"{what} after the second end, under a small head", late, ENDED)
    late = make(old, 3, END_MS + 1, "after=4")
    yield case(f"{what} that is late and below its floor", late, "index-differs")


def reads():
    old = PLAIN.first
    for kind, new in PLAIN.next.items():
        case = partial(PLAIN.case, kind)
        yield case("a read hours after the end", read(old, END - 1, HOURS_LATER_MS), ended=True)
        yield case("a read at the end's index", read(old, END, END_MS), ENDED)
        yield case("a read beyond the end's index", read(old, END + 1, END_MS, "after=0"), ENDED)
        yield case("a read of the newest epoch", read(new, 32, HOURS_LATER_MS), ended=False)
    case, second = partial(PLAIN.case, "change"), PLAIN.second
    yield case("a read before the second end", read(second, NEXT_END - 1, END_MS), ended=True)
    yield case("a read at the second end's index", read(second, NEXT_END, END_MS), ENDED)
    yield case("a late read without a quorum", read(old, END, END_MS, signers=2), "quorum-missing")


def receipts():
    ahead = final(LAYER2.first, END - 1, END_MS, sequencer_ms=HOURS_LATER_MS)
    for kind in LAYER2.next:
        case = partial(LAYER2.case, kind)
        yield case("a final receipt whose sequencer's clock was ahead", ahead, ended=True)
        yield case("a late soft receipt of removed sequencers", soft((0, 1)), ended=True)
    yield LAYER2.case("change", "a soft receipt of current sequencers", soft((2, 3)), ended=False)


def cases():
    yield from entries(PLAIN, "an exchange", logged)
    yield from reads()
    yield from entries(LAYER2, "a final receipt", final)
    yield from receipts()
    discarded = logged(PLAIN.first, END + 1, END_MS)
    yield PLAIN.case("unknown", "a discarded write under its old policy", discarded, ended=False)


def generate():
    """Returns the text of each file. The JSON has one case per line."""
    return {
        **PLAIN.chains(), **LAYER2.chains(), "ended-unknown.txt": PLAIN.first.chain.decode(),
        "ended-exchanges.json": "[\n  " + ",\n  ".join(map(json.dumps, cases())) + "\n]\n",
    }


if __name__ == "__main__":
    for file, generated in generate().items():
        (FOLDER / file).write_text(generated)
