"""Tests how verifiers and clients follow splits, and replacements of lost groups."""

import json
import pickle
from base64 import b64encode
from functools import partial

import pytest

import split_vectors as splits
from group_vectors import DIFFERS, part
from members import FLAT, Members
from quorate_client import Policy, Response, parse_request, parse_response, verify
from quorate_client.epochs import KnownPolicies
from quorate_client.read import Freshness
from quorate_client.request import Redirect
from quorate_client.verifier import check_halves, sha256
from test_chain import INVALID, VECTORS
from test_chain_live import ANY, trusting
from test_groups import error_of
from test_service import A, linking

CASES = {it["name"]: it for it in json.loads(splits.FILE.read_text())}
SPLIT, BUNDLE, FORK, RIVAL, UNNAMED, REPLACED = (
    (VECTORS / f"{it}.txt").read_bytes()
    for it in ["split", "split-bundle", "split-fork", "lost-rival", "lost-unnamed", "lost-replaced"]
)
LATER = (VECTORS / "lost-replaced-later.txt").read_bytes()
PLAIN = Policy(SPLIT).first.text


def exchange(name):
    request, response = (CASES[name][it].encode() for it in ("request", "response"))
    return parse_request(request), parse_response(response, b"GET")


def epochs(policy):
    return ", ".join(f"{it.group_name.decode()} {it.epoch}" for it in policy.parts)


def call(world, name, served=SPLIT):
    (request, response), page = exchange(name), Response(200, [], served)
    world.answers[A] = [lambda it: page if it.path.endswith(b"/policies") else response]
    return world.run(world.service.call(A, request))


def test_the_shared_exchanges_are_up_to_date():
    assert splits.FILE.read_text() == splits.generate()


@pytest.mark.parametrize("name", CASES)
def test_a_shared_exchange_has_its_result(name):
    chain = Policy((VECTORS / CASES[name]["chain"]).read_bytes())
    assert error_of(verify, chain, *exchange(name)) == CASES[name]["error"]


def test_a_chain_with_splits_gives_the_newest_bundle():
    for text, expected in (SPLIT, "g0 2, g10 2, g11 3"), (BUNDLE, "g0 1, g10 1, g11 2"):
        chain = pickle.loads(pickle.dumps(Policy(text)))
        assert (chain.chain_text, chain.epoch, chain.keys) == (text, None, {})
        assert epochs(chain) == epochs(chain.newest) == epochs(Policy(chain.text)) == expected


def test_a_name_of_ten_bits_cannot_split():
    for bits, error in (9, None), (10, INVALID):
        parent, *halves = (Policy(part("g" + "0" * bits + it).encode()) for it in ("", "0", "1"))
        assert error_of(check_halves, parent, halves) == error


@pytest.mark.parametrize("first", ["after two splits", "an old epoch under a half's head"])
def test_a_client_follows_splits_and_then_accepts_only_the_owner(first):
    world = trusting(PLAIN)
    assert (call(world, first), world.service.policy.chain_text) == (200, SPLIT)
    for name in "between the splits", "no tenant before the first split":
        assert call(world, name) == "epoch-change"
    for name in "no tenant after a split", "the parent beyond its end", "a sibling's head":
        assert call(world, name) == DIFFERS


def test_a_client_with_one_part_follows_the_linked_proof_of_its_half():
    world = trusting(Policy(BUNDLE).first.parts[1].text)
    answer = partial(splits.prove_in, "bft/g10", 1, 16)
    world.answers[A] = [*linking(answer), Response(200, [], BUNDLE)]
    assert world.run(world.service.call(A, splits.request_to("g10"))) == 200
    assert epochs(Policy(world.service.policy.chain_text)) == "g10 1, g11 2"


def test_a_fork_stops_only_its_group_and_the_halves_of_that():
    names = "after two splits", "an old epoch under a half's head", "the other half"
    for given, result in (PLAIN, "policy-fork"), (SPLIT, 200):
        world = trusting(given)
        call(world, "after two splits")
        call(world, "the parent beyond its end", FORK)
        assert [call(world, it) for it in names] == [result, result, 200]


@pytest.mark.parametrize("given", [RIVAL, Policy(RIVAL).first.text], ids=["rival", "first"])
def test_the_ordering_group_replaces_a_lost_group_and_its_split(given):
    world = trusting(given)
    assert call(world, "a replaced half", RIVAL) == 200
    assert call(world, "a replacement", UNNAMED) == DIFFERS
    assert call(world, "a replacement", REPLACED) == 200
    assert call(world, "a replaced half", RIVAL) == DIFFERS
    assert world.service.policy.chain_text == REPLACED


def test_a_replacement_drops_an_earlier_rival_and_clears_the_fork():
    unnamed = LATER[: LATER.rindex(b"end next ")]
    for given, result in (RIVAL, 200), (Policy(RIVAL).first.text, "policy-fork"):
        world = trusting(given)
        call(world, "a replaced half", RIVAL)
        assert call(world, "a later replacement", unnamed) != 200
        assert call(world, "a replaced half", RIVAL) == result
        assert call(world, "a later replacement", LATER) == 200
        assert call(world, "a replaced half", RIVAL) == DIFFERS
        assert world.service.policy.chain_text == LATER


def replacing(lost, *recoveries):
    """Returns what a new client knows, and the ordering group's proof that names the recoveries."""
    order = Members(1, origin=splits.BASE + b"bft/order")
    digests = (b64encode(sha256(it.text)) for it in recoveries)
    lines = b"".join(b"# quorate-replaced/1 g %s\n" % it for it in digests)
    naming = order.end(1, rules=FLAT + lines).chain.split(b"\n", 2)[2]
    bundle = b"quorate-groups/1\npolicy g\n%spolicy order\n%s" % (lost.text, order.text)
    return KnownPolicies(Policy(bundle)), naming


def test_a_replacement_keeps_the_known_ends_before_the_rival():
    lost = Members(0, origin=splits.BASE + b"ring/g")
    rival = lost.end(2, index=2).end(3, index=4)
    recovered = lost.end(2, index=1).end(4, index=8).end(5, b"recover", index=16)
    known, naming = replacing(lost, recovered)
    for served in rival.chain, recovered.chain + naming:
        known.merge(ANY, served)
    assert [it.size for it in known.chain.parts[0].proofs] == [3, 9, 17]


def test_an_earlier_replacement_does_not_undo_a_later_one():
    lost = Members(0, origin=splits.BASE + b"ring/g")
    first, second = lost.end(2, b"recover"), lost.end(3, b"recover")
    (known, naming), later = replacing(lost, first, second), second.end(4)
    for served, expected in (first, first), (later, later), (first, later), (second, later):
        known.merge(ANY, served.chain + naming)
        assert (known.chain.parts[0].text, known.forks) == (expected.text, {})


def test_the_floor_of_a_redirect_holds_in_the_halves_of_its_group():
    redirect = Redirect(b"", (b"GET", b"/"), b"/a", splits.BASE + b"bft/g1")
    for log, floor in (b"bft/g10", 7), (b"bft/g0", 0):
        assert redirect.freshness(Freshness(b"after", 7), splits.BASE + log).floor == floor
