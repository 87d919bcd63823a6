"""Tests that an ended epoch proves nothing beyond its end."""

import json
from functools import partial

import pytest

import call_vectors as calls
import ended_vectors as vectors
from ended_vectors import END, END_MS, FOLDER, PLAIN, UNKNOWN
from group_vectors import DIFFERS
from quorate_client import (
    Policy,
    parse_request,
    parse_response,
    verify,
    verify_call,
    verify_read,
    verify_receipt,
)
from quorate_client.answer import has_receipt
from quorate_client.read import has_read_proof
from test_call import received
from test_groups import error_of

CASES = json.loads((FOLDER / "ended-exchanges.json").read_text())


def check(case):
    request = parse_request(case["request"].encode())
    response = parse_response(case["response"].encode(), request.method)
    verify_proof = verify_read if has_read_proof(response) else verify
    verifier = verify_receipt if has_receipt(response) else verify_proof
    return verifier(Policy((FOLDER / case["chain"]).read_bytes()), request, response)


def test_the_shared_vectors_are_up_to_date():
    for name, text in vectors.generate().items():
        assert (FOLDER / name).read_text() == text, name


@pytest.mark.parametrize("case", CASES, ids=lambda it: it["name"])
def test_a_shared_proof_has_its_result(case):
    assert error_of(check, case) == case["error"]
    assert case["error"] or check(case).ended is case["ended"]


@pytest.mark.parametrize("kind", PLAIN.next)
def test_an_ended_epoch_proves_no_call_even_before_its_end(kind):
    chain, error = Policy(PLAIN.next[kind].chain), DIFFERS if kind == "split" else UNKNOWN
    for index, time in (END - 1, END_MS), (END, END_MS), (END - 1, END_MS + 1):
        call = received(calls.proof(by=partial(PLAIN.first.prove, index=index, time=time)))
        assert not verify_call(chain.first, call, calls.TO, time).verdict.ended
        assert error_of(verify_call, chain, call, calls.TO, time) == error
