"""Tests read proofs against saved exchanges, and which requests may ask for one."""

import re
from dataclasses import replace

import pytest

from cluster import CHECKOUT
from quorate_client import (
    NotVerified,
    Policy,
    Service,
    Unsendable,
    parse_request,
    parse_response,
    verify,
    verify_read,
)
from quorate_client.answer import check
from quorate_client.read import READ, READ_PROOF, Freshness, with_read
from quorate_client.request import with_header
from quorate_client.verifier import byte_sequence, every, required, wrapped

VERDICTS = {
    "current": "3 of 4 replicas, current at",
    "after": "2 of 4 replicas, as of",
    "hybrid/current": "3 of 3 replicas, current at",
    "hybrid/after": "2 of 3 replicas, as of",
    "sites/current": "9 of 12 replicas, current at",
    "sites/after": "2 of 12 replicas, in site a, as of",
}


def load(name):
    folder = CHECKOUT / "crates/proof/testdata/read" / name
    return (
        Policy((folder.parent / "policy.txt").read_bytes()),
        parse_request((folder / "request.http").read_bytes()),
        parse_response((folder / "response.http").read_bytes(), b"GET"),
    )


def code_of(*arguments, verifier=verify_read):
    with pytest.raises(NotVerified) as raised:
        verifier(*arguments)
    return raised.value.code


def asked(policy, request, option):
    return every(with_read(policy, request, Freshness.of(request, option), True).fields, READ)


def proof_of(response):
    return byte_sequence(required(response.fields, READ_PROOF))


@pytest.mark.parametrize("name", VERDICTS)
def test_a_read_verifies_and_needs_each_of_its_signers(name):
    policy, request, response = load(name)
    verdict = verify_read(policy, request, response)
    assert str(verdict).startswith(f"verified: {VERDICTS[name]} entry {verdict.index}, not logged")
    assert code_of(policy, request, response, verifier=verify) == "field-missing"
    lines = proof_of(response).splitlines(keepends=True)
    repeated = with_header(response, READ_PROOF, wrapped(b"".join([*lines[:-1], lines[-2]])))
    assert code_of(policy, request, repeated) == "quorum-missing"


@pytest.mark.parametrize("name", ["current", "after"])
def test_a_change_of_any_byte_of_the_proof_is_refused(name):
    policy, request, response = load(name)
    proof = proof_of(response)
    for at, byte in enumerate(proof):
        for mask in (1, 2, 32, 128):
            changed = proof[:at] + bytes([byte ^ mask]) + proof[at + 1 :]
            try:
                verify_read(policy, request, with_header(response, READ_PROOF, wrapped(changed)))
            except NotVerified:
                continue
            pytest.fail(f"accepted: {changed.splitlines()[:4]}, byte {at}")


@pytest.mark.parametrize(("name", "value", "code"), [
    (READ, b"current", "field-malformed"),
    (READ, b"after=7", "index-differs"),
    (b"idempotency-key", b"other", "signature-wrong"),
    (b"x-shop", b"coffee", "field-unbound"),
])
def test_a_proof_fits_no_other_request(name, value, code):
    policy, request, response = load("after")
    assert code_of(policy, with_header(request, name, value), response) == code


def test_a_client_needs_its_generated_key_and_the_request_as_sent():
    policy, request, response = load("current")
    assert check(policy, request, response, False, is_key_generated=True)[0].read == "current"
    assert code_of(policy, request, response, False, verifier=check) == "field-missing"
    for name in READ, b"x-shop":
        sent = replace(request, fields=[it for it in request.fields if it[0].lower() != name])
        with pytest.raises(NotVerified, match=name.decode()):
            check(policy, sent, response, False, is_key_generated=True)


@pytest.mark.parametrize(("name", "old", "new"), [
    ("current", rb"(group \S+) 3", rb"\1 2"),
    ("sites/current", rb"quorum sites", rb"quorum a"),
    ("sites/after", rb"any a", rb"2 a"),
])
def test_an_edited_policy_neither_asks_nor_accepts(name, old, new):
    policy, request, response = load(name)
    edited = Policy(re.sub(old, new, policy.text))
    assert code_of(edited, request, response) == "quorum-missing"
    assert not asked(edited, request, None)


def test_only_plain_reads_of_a_valid_kind_ask():
    policy, request, _ = load("after")
    assert asked(policy, request, None) == [b"after=1"]
    signed = with_header(request, b"Signature", b"a=:AA==:")
    for other in signed, replace(request, method=b"DELETE"), replace(request, body=b"tea"):
        assert not asked(policy, other, "current")
    with pytest.raises(Unsendable):
        asked(policy, with_header(request, READ, b"after=01"), None)
    with pytest.raises(ValueError, match="read must be"):
        Service(policy, "http://127.0.0.1", read="after")


def test_a_proof_has_at_most_256_signature_lines():
    policy, request, response = load("after")

    def with_lines(count):
        unknown = "— unknown AAAAAAAA\n".encode() * (count - 2)
        return with_header(response, READ_PROOF, wrapped(proof_of(response) + unknown))

    assert verify_read(policy, request, with_lines(256)).signers == 2
    assert code_of(policy, request, with_lines(257)) == "field-malformed"
