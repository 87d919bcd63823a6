"""Generates the vectors for outside calls, which all verifiers share. In clients/python:

    PYTHONPATH=src python3 tests/call_vectors.py

The expected results are written down here, and no verifier computes them.
"""

import json
from functools import partial

from cluster import CHECKOUT
from group_vectors import bundle, part, prove_in, saved
from quorate_client import Request
from quorate_client.verifier import wrapped
from quorum import TEXT, TIME_MS, WITNESSES, prove

FILE = CHECKOUT / "crates/proof/testdata/calls/cases.json"
POLICIES = {"plain": TEXT.decode(), "groups": bundle("g0 g1"), "g0 alone": part("g0")}
TO, ID, BODY = "https://bank.example/v1", "0123456789abcdef" * 2, b'{"cents":250}'
PATH = b"/.well-known/quorate/outbox/bank/" + ID.encode()
JSON, ACCOUNT = (b"content-type", b"application/json"), (b"x-account", b"7")
DIFFERS = "call-differs"


def proof(
    line=b"POST /charges", headers=(JSON, ACCOUNT), body=BODY, *, path=PATH, by=prove,
    uncovered=(), tail=b"", **options,
):
    """Returns `Call-Proof`. The headers in `uncovered` are added after the quorum has signed."""
    fetch = Request(b"GET", path, b"?to=" + TO.encode(), [])
    extra = [(b"call", line)] if line else []
    extra += [(b"call-header-" + it[0], it[1]) for it in headers if it != JSON]
    covers = (b"quorate-covers", b", ".join(name for name, _ in extra))
    fields = [*(it for it in headers if it == JSON), covers, *extra]
    response = by(fetch, fields=fields, body=body, **options)
    received = [*response.fields, *uncovered, (b"content-length", b"%d" % len(body))]
    text = saved(b"GET %s%s HTTP/1.1" % (path, fetch.query), [(b"host", b"shop.example")])
    return wrapped((text + saved(b"HTTP/1.1 %d OK" % response.status, received, tail)).encode())


def call(value, line=b"POST /v1/charges", headers=(JSON, ACCOUNT), body=BODY):
    sent = [(b"host", b"bank.example"), *headers, (b"content-length", b"%d" % len(body))]
    return saved(line + b" HTTP/1.1", sent + ([(b"call-proof", value)] if value else []), body)


def case(name, text, error=None, policy="plain", to=TO, age_ms=0):
    return {
        "name": name, "policy": policy, "to": to, "now": TIME_MS + age_ms, "call": text,
        "error": error, "id": None if error else ID,
    }


def calls():
    usual, of_g1 = proof(), call(proof(by=partial(prove_in, "g1")))
    yield case("a charge", call(usual))
    yield case("a group", of_g1, policy="groups")
    rates = call(proof(b"GET /rates?of=eur", [], b""), b"GET /v1/rates?of=eur", [], b"")
    yield case("a query, and a clock that is behind", rates, age_ms=-1000)
    spelled = "HTTPS://Bank.Example/v1/"
    yield case("another spelling, at the greatest age", call(usual), to=spelled, age_ms=300_000)
    added, key = proof(uncovered=[(b"call-header-x-admin", b"1")]), (b"idempotency-key", b"other")
    yield case("unproven headers do not count", call(added, headers=[JSON, ACCOUNT, key]))
    yield case("an old proof", call(usual), "too-old", age_ms=300_001)
    yield case("no proof", call(None), "field-missing")
    moved = call(proof(tail=BODY[:9]), body=BODY[9:])
    yield case("a part of the body in the proof", moved, "field-malformed")
    yield case("a longer body", call(usual, body=BODY + b" "), "file-content-length")
    yield case("another body", call(usual, body=b'{"cents":999}'), "content-digest-wrong")
    yield case("too few signers", call(proof(witnesses=WITNESSES[:2])), "quorum-missing")
    yield case("an unknown group", of_g1, "origin-differs", "g0 alone")
    forged = call(proof(by=partial(prove_in, "g1", keys="g0")))
    yield case("another group's keys", forged, "log-signature-missing", "groups")
    yield case("another route", call(proof(path=b"/echo" + PATH)), DIFFERS)
    yield case("a short ID", call(proof(path=PATH[:-11])), DIFFERS)
    yield case("another destination", call(usual), DIFFERS, to="https://other.example/v1")
    yield case("a failed fetch", call(proof(status=404)), DIFFERS)
    uncovered = proof(None, uncovered=[(b"call", b"POST /charges")])
    yield case("an uncovered Call", call(uncovered), DIFFERS)
    yield case("a dot segment", call(proof(b"POST /%2e./a"), b"POST /v1/%2e./a"), DIFFERS)
    for name, header in ("a replica", key), ("a proxy", (b"x-forwarded-for", b"a")):
        yield case(f"a header of {name}", call(proof(headers=[header]), headers=[header]), DIFFERS)
    yield case("another method", call(usual, b"PUT /v1/charges"), DIFFERS)
    yield case("another path, before the age", call(usual, b"POST /v1/a"), DIFFERS, age_ms=300_001)
    yield case("an added query", call(usual, b"POST /v1/charges?a"), DIFFERS)
    yield case("a changed header", call(usual, headers=[JSON, (b"x-account", b"8")]), DIFFERS)
    yield case("a repeated header", call(usual, headers=[JSON, ACCOUNT, ACCOUNT]), "field-repeated")
    coded = [JSON, ACCOUNT, (b"content-encoding", b"gzip")]
    yield case("an added encoding", call(usual, headers=coded), DIFFERS)


def generate():
    """Returns the file's text, which has one case per line."""
    policies = (json.dumps({name: text})[1:-1] for name, text in POLICIES.items())
    sections = ("\n  " + ",\n  ".join(it) + "\n" for it in (policies, map(json.dumps, calls())))
    return '{{"policies": {{{}}}, "calls": [{}]}}\n'.format(*sections)


if __name__ == "__main__":
    FILE.write_text(generate())
