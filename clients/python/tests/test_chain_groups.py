"""Tests the policy chains of groups."""

import pickle

import pytest

from group_vectors import tenant_in
from members import Members
from quorate_client import Policy, Request, Response, verify
from quorate_client.request import with_header
from quorate_client.verifier import byte_sequence, required, wrapped
from quorum import ORIGIN
from test_chain import INVALID, MALFORMED, VECTORS, epoch_or_code
from test_chain_live import UNKNOWN, trusting
from test_groups import error_of
from test_service import A

G0, G1 = Members(0, origin=ORIGIN + b"/g0"), Members(1, origin=ORIGIN + b"/g1")
NEXT0, NEXT1 = G0.end(2), G1.end(3)


def bundle_of(g0, g1):
    return b"quorate-groups/1\npolicy g0\n%spolicy g1\n%s" % (g0.text, g1.text)


def chain_of(*groups):
    proofs = (it.chain.split(b"\n", 2)[2] for it in groups)
    return Policy(bundle_of(G0, G1)).chain_text + b"".join(proofs)


def request_to(members):
    tenant = tenant_in(members.origin[-2:].decode())
    return Request(b"GET", b"/", b"?", [(b"x-shop", tenant.encode())])


def call(world, members, served=None):
    page, query = Response(200, [], served or chain_of(members)), b"?group=" + members.origin[-2:]
    world.answers[A] = [lambda it: page if it.query == query else members.prove(it)]
    return world.run(world.service.call(A, request_to(members)))


def test_only_its_own_members_end_the_epoch_of_a_group():
    text = (VECTORS / "groups.txt").read_bytes()
    chain = Policy(text)
    assert chain.chain_text == pickle.loads(pickle.dumps(chain)).chain_text == text
    for bundle in chain, chain.newest, Policy(chain.text):
        assert [it.epoch for it in bundle.parts] == [0, 1]
    assert epoch_or_code((VECTORS / "invalid-sibling.txt").read_bytes()) == INVALID
    assert call(trusting(chain_of()), G1.end(3, by=G0)) == UNKNOWN


def test_the_groups_of_a_saved_chain_come_in_order():
    assert epoch_or_code(chain_of(NEXT1, NEXT0)) == MALFORMED


def test_a_client_follows_each_group_and_its_chain_verifies_offline():
    world = trusting(bundle_of(G0, G1))
    assert [call(world, it) for it in (NEXT1, G0, G1, NEXT0)] == [200, 200, UNKNOWN, 200]
    assert world.service.policy.chain_text == chain_of(NEXT0, NEXT1)
    saved, request = Policy(chain_of(NEXT0, NEXT1)), request_to(G1)
    assert verify(saved, request, G1.prove(request, index=0)).ended
    assert not verify(saved, request, NEXT1.prove(request)).ended


@pytest.mark.parametrize("given", [G1.text, bundle_of(NEXT0, NEXT1)], ids=["part", "later bundle"])
def test_a_client_need_not_start_at_the_first_bundle(given):
    world = trusting(given)
    assert call(world, NEXT1.end(4)) == 200
    assert Policy(world.service.policy.chain_text).parts[-1].epoch == 2


def test_a_captured_group_stops_no_other():
    world, with_keys_of_g1 = trusting(chain_of()), G0.end(1)
    assert [call(world, it) for it in (with_keys_of_g1, NEXT0, G1)] == [200, "policy-fork", 200]
    assert call(trusting(world.service.policy.chain_text), G1) == 200
    assert call(world, NEXT1, chain_of(G0.end(2, signers=(0,)), NEXT1)) == 200


def test_a_key_in_two_groups_signs_for_only_one_at_a_time():
    with_keys_of_g1, request = G0.end(1), request_to(G1)
    chain = Policy(chain_of(with_keys_of_g1))
    for members in with_keys_of_g1, G1:
        own = request_to(members)
        assert verify(chain, own, members.prove(own)).origin == members.origin
    of_g0, of_g1 = with_keys_of_g1.prove(request, epoch=0), G1.prove(request)
    assert error_of(verify, chain, request, of_g0) == "origin-differs"
    # Both heads have the same size and root, so only the origin separates their cosignatures.
    proofs = (byte_sequence(required(it.fields, b"quorate-proof")) for it in (of_g1, of_g0))
    (head, start, _), (_, _, cosignatures) = (it.partition("— r0 ".encode()) for it in proofs)
    moved = with_header(of_g1, b"quorate-proof", wrapped(head + start + cosignatures))
    assert error_of(verify, chain, request, moved) == "signature-wrong"
