"""Generates the exchanges around splits, which all verifiers share. In clients/python:

    PYTHONPATH=src python3 tests/split_vectors.py

The chains and their keys are those of crates/proof/tests/it/epochs/split.rs. Epoch N ends at the
size 10 (N + 1). The expected results are written down here, and no verifier computes them.
"""

import json

from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey

from cluster import CHECKOUT
from group_vectors import DIFFERS, get, saved, tenant_in
from quorum import line, prove, public, vkey

FILE = CHECKOUT / "crates/proof/testdata/epochs/split-exchanges.json"
BASE = b"shop.example/quorate/5f2c9a17d0e84b63/"
KEYS = {
    "bft": range(12), "bft/g0": range(4), "bft/g1": range(4, 12), "bft/g10": range(4, 8),
    "bft/g11": range(8, 12), "ring/g": range(6, 9), "ring/g1": range(3, 6),
}
# With these headers, a live client sends the same request.
HEADERS = [("accept", "*/*"), ("accept-language", "*"), ("idempotency-key", f'"{1:032}"')]


def key_of(byte):
    return Ed25519PrivateKey.from_private_bytes(bytes([byte]) * 32)


def prove_in(log, epoch, index, request, keys=None, **options):
    """Returns a response with the origin that ends in `log`, signed by the members of `keys`."""
    members = KEYS[keys or log]
    witnesses = [key_of(1 + it) for it in members]
    names = [b"org-%d.example/r%d" % (it, it) for it in range(len(members))]

    def cosign(signatures):
        signed = zip(names, witnesses, signatures)
        return b"".join(line(n, vkey(n, 4, public(key))[0] + bytes(8) + s) for n, key, s in signed)

    return prove(
        request, cosign=cosign, origin=BASE + log.encode(), log=key_of(101 + members[0]),
        witnesses=witnesses, index=index, epoch=epoch, **options,
    )


def request_to(group):
    return get(f"/kv/{tenant_in(group)}" if group else "/", HEADERS)


def exchange(name, owner, head, error=None, chain="split.txt", keys=None):
    request = request_to(owner)
    response = prove_in(*head, request, keys)
    sent = [(b"host", b"shop.example"), *request.fields]
    received = [*response.fields, (b"content-length", b"3")]
    return {
        "name": name, "chain": chain, "request": saved(b"GET %s HTTP/1.1" % request.path, sent),
        "response": saved(b"HTTP/1.1 200 OK", received, response.body), "error": error,
    }


def exchanges():
    yield exchange("after two splits", "g11", ("bft/g11", 3, 32))
    yield exchange("the other half", "g0", ("bft/g0", 2, 32))
    yield exchange("an old epoch under a half's head", "g10", ("bft/g10", 0, 32))
    yield exchange("from a bundle", "g10", ("bft/g10", 1, 16), chain="split-bundle.txt")
    yield exchange("between the splits", "g11", ("bft/g1", 1, 16))
    yield exchange("before the first split", "g11", ("bft", 0, 8))
    yield exchange("no tenant before the first split", None, ("bft", 0, 8))
    yield exchange("no tenant after a split", None, ("bft/g0", 2, 32), DIFFERS)
    yield exchange("no tenant beyond the root's end", None, ("bft", 0, 16), DIFFERS)
    yield exchange("a sibling's head", "g10", ("bft/g11", 3, 32), DIFFERS)
    unknown = "log-signature-missing"
    yield exchange("a sibling's keys", "g10", ("bft/g10", 2, 32), unknown, keys="bft/g11")
    yield exchange("the root beyond its end", "g11", ("bft", 0, 16), DIFFERS)
    yield exchange("the parent beyond its end", "g11", ("bft/g1", 1, 32), DIFFERS)
    yield exchange("a replacement", "g1", ("ring/g", 2, 32), chain="lost-replaced.txt")
    yield exchange("a later replacement", "g1", ("ring/g", 3, 32), chain="lost-replaced-later.txt")
    yield exchange("a replaced half", "g1", ("ring/g1", 1, 16), DIFFERS, "lost-replaced.txt")


def generate():
    """Returns the file's text, which has one case per line."""
    return "[\n  " + ",\n  ".join(map(json.dumps, exchanges())) + "\n]\n"


if __name__ == "__main__":
    FILE.write_text(generate())
