"""Tests how a client follows changes of members."""

import pickle
from functools import partial

import pytest

from members import FLAT, Members
from quorate_client import Policy, Request, Response
from quorate_client.epochs import KnownPolicies
from quorate_client.request import with_other_key_form
from test_chain import CHAIN, RECORDED, VECTORS, recorded
from test_service import DOWN, A, World

FIRST = Members(0)
SECOND, RIVAL, RECOVERED = FIRST.end(1), FIRST.end(7), FIRST.end(8, b"recover")
THIRD, RENEWED = SECOND.end(2), FIRST.end(0)
ANY = Request(b"GET", b"/", b"?", [])
UNKNOWN = "log-signature-missing"


def trusting(text):
    return World({A: []}, Policy(text), max_time=1)


def call(world, answer, served):
    page = Response(200, [], served) if isinstance(served, bytes) else served
    world.answers[A] = [lambda it: page if it.path.endswith(b"/policies") else answer(it)]
    return world.call()


def test_a_client_fetches_the_chain_once_and_then_refuses_removed_keys():
    world = trusting(FIRST.text)
    assert [call(world, THIRD.prove, THIRD.chain) for _ in range(2)] == [200, 200]
    assert (len(world.sent), world.service.policy.chain_text) == (3, THIRD.chain)
    assert pickle.loads(pickle.dumps(world.service.known)).chain.chain_text == THIRD.chain
    assert call(world, FIRST.prove, FIRST.chain) == UNKNOWN
    assert call(world, partial(FIRST.prove, index=1), FIRST.chain) == "epoch-change"


@pytest.mark.parametrize("given, answer, served, expected", [
    (FIRST.text, RENEWED.prove, FIRST.chain, "policy-unserved"),
    (FIRST.text, SECOND.prove, SECOND.chain[:-2], UNKNOWN),
    (FIRST.text, SECOND.prove, Members(5).end(1).chain, UNKNOWN),
    (FIRST.text, lambda it: THIRD.prove(with_other_key_form(it), epoch=0), THIRD.chain, 200),
    (RENEWED.chain, partial(FIRST.prove, index=1), b"", "epoch-change"),
    (SECOND.text, THIRD.prove, THIRD.chain, 200),
    (SECOND.chain, RIVAL.prove, RIVAL.chain, UNKNOWN),
    (FIRST.text, RECOVERED.prove, RECOVERED.chain, UNKNOWN),
    (RECOVERED.chain, RECOVERED.end(3).prove, RECOVERED.end(3).chain, 200),
    (Members(0, FLAT + b"# quorate-membership/2\n").text, RENEWED.prove, b"", 200),
], ids=[
    "unserved", "cut", "unrelated", "retry", "ended head", "later policy", "earlier rival",
    "fetched recovery", "given recovery", "later release",
])
def test_an_answer_counts_only_under_the_newest_proven_policy(given, answer, served, expected):
    assert call(trusting(given), answer, served) == expected


def test_an_answer_counts_if_its_epoch_ends_meanwhile():
    world = trusting(FIRST.text)
    merge = world.service.known.merge
    assert call(world, lambda it: merge(it, THIRD.chain) or FIRST.prove(it), b"") == 200


def test_a_failed_fetch_does_not_hide_that_the_request_arrived():
    world = trusting(FIRST.text)
    assert call(world, SECOND.prove, DOWN) == "connection-broken"
    assert world.error.may_have_executed


def test_a_fork_stops_the_client():
    world = trusting(FIRST.text)
    results = [call(world, it.prove, it.chain) for it in (SECOND, RIVAL, SECOND)]
    assert results == [200, "policy-fork", "policy-fork"]
    known = KnownPolicies(Policy(CHAIN).first)
    known.merge(ANY, CHAIN)
    known.merge(ANY, (VECTORS / "fork.txt").read_bytes())
    assert known.forks


def test_neither_a_recovery_nor_other_cosignatures_are_a_fork():
    known = KnownPolicies(Policy(FIRST.text))
    for members in SECOND.end(4, b"recover").end(5), RECOVERED, FIRST.end(1, signers=(1, 2, 3)):
        known.merge(ANY, members.chain)
        assert (known.chain.chain_text, known.forks) == (SECOND.chain, {})


def test_the_shared_recovery_counts_only_if_the_user_gives_it():
    text = (VECTORS / "recover.txt").read_bytes()
    given = Policy(text)
    assert (given.epoch, given.chain_text) == (2, text)
    known = KnownPolicies(given.first)
    for fetched, epoch in (text, 1), (CHAIN, 3), (text, 3):
        known.merge(ANY, fetched)
        assert (known.chain.epoch, known.forks) == (epoch, {})


def test_earlier_keys_cannot_move_the_start_of_the_given_epoch():
    world = trusting(SECOND.text)
    assert call(world, FIRST.prove, FIRST.end(1, index=1 << 40).chain) == UNKNOWN
    assert call(world, SECOND.prove, SECOND.chain) == 200


def test_reads_follow_the_chain_too():
    world = trusting(Policy(RECORDED).first.text)
    for epoch, expected in (0, 200), (2, 200), (1, "epoch-change"), (0, "epoch-change"):
        request, response = recorded(f"read-{epoch}")
        world.answers[A] = [response, Response(200, [], RECORDED)]
        step = world.service.step(A, request, 1)
        assert world.run(world.service.attempt(step, 1, False, True)) == expected
