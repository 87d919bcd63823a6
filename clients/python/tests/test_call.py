"""Tests the proofs of outside calls, without sockets."""

import json
import random

import pytest

import call_vectors as vectors
from call_vectors import ACCOUNT, ID, JSON, TO
from group_vectors import tenant_in
from members import Members
from quorate_client import Policy, is_policy_behind, parse_request, verify_call
from quorate_client.verifier import byte_sequence, wrapped
from quorum import POLICY, TIME_MS
from test_groups import error_of

VECTORS = json.loads(vectors.FILE.read_text())


def check(case):
    policy = Policy(VECTORS["policies"][case["policy"]].encode())
    return verify_call(policy, parse_request(case["call"].encode()), case["to"], case["now"])


def received(*arguments):
    return parse_request(vectors.call(*arguments).encode())


def test_the_shared_vectors_are_up_to_date():
    assert vectors.FILE.read_text() == vectors.generate()


@pytest.mark.parametrize("case", VECTORS["calls"], ids=lambda it: it["name"])
def test_a_shared_call_gets_its_result(case):
    assert error_of(check, case) == case["error"]
    assert case["error"] or check(case).id == case["id"]


def test_a_group_owns_only_its_tenants():
    plain, of_g1 = map(check, VECTORS["calls"][:2])
    assert plain.owns(tenant_in("g0")) and not of_g1.owns(tenant_in("g0"))
    assert of_g1.owns(tenant_in("g1"))


def test_the_default_time_is_the_clock():
    assert error_of(verify_call, POLICY, received(vectors.proof()), TO) == "too-old"


def test_only_the_newest_members_count_and_a_receiver_can_tell_that_it_is_behind():
    old = Members(1)
    new = old.end(2)
    for known in old, new:
        for signing in old, new:
            policy, call = Policy(known.chain), received(vectors.proof(by=signing.prove))
            assert (error_of(verify_call, policy, call, TO, TIME_MS) is None) == (known is signing)
            assert is_policy_behind(policy, call) == (known.epoch < signing.epoch)
    assert not is_policy_behind(POLICY, received(None))


@pytest.mark.parametrize("path", [b"//a", b"/;/a", b"/a;%2Fb", b"/a%0A", b"/a/..;b", b"/a?<"])
def test_a_path_that_no_replica_would_send_is_refused(path):
    call = received(vectors.proof(b"POST " + path), b"POST /v1" + path)
    assert error_of(verify_call, POLICY, call, TO, TIME_MS) == "call-differs"


@pytest.mark.parametrize("to", ["bank", TO + "?a", TO + "/..", "http://a:65536", "http://[1]"])
def test_an_invalid_destination_is_the_receivers_mistake(to):
    with pytest.raises(ValueError):
        verify_call(POLICY, received(None), to)


def test_a_mutated_proof_is_refused_or_proves_the_same_call():
    rng, saved, codes = random.Random(1), byte_sequence(vectors.proof()), set()
    for _ in range(500):
        at = rng.randrange(len(saved))
        inserted = rng.choice([b"", b"\r\n", b"a", bytes([rng.randrange(256)])])
        call = received(wrapped(saved[:at] + inserted + saved[at + rng.randrange(3) :]))
        codes.add(code := error_of(verify_call, POLICY, call, TO, TIME_MS))
        if code is None:
            proven = verify_call(POLICY, call, TO, TIME_MS)
            assert (proven.destination, proven.id, proven.fields) == ("bank", ID, [JSON, ACCOUNT])
    assert len(codes) > 5
