"""Tests the receipts of layer 2 while replicas and sequencers change."""

from base64 import b64encode
from functools import partial

import pytest

from members import Members
from quorate_client import NotVerified, Request, Response, verify_receipt
from quorate_client.receipt import members_of
from quorate_client.request import with_other_key_form, with_wait
from quorate_client.verifier import byte_sequence
from quorum import public
from sequencers import KEYS, answer, rules_with
from test_chain_live import UNKNOWN, call, trusting
from test_service import A

REQUEST = Request(b"GET", b"/", b"?", [])
FIRST = Members(0, rules_with(2))
SECOND = FIRST.end(1, index=128, rules=rules_with(3, 1))
THIRD = SECOND.end(2, index=512, rules=rules_with(4, 2))
RECOVERED = FIRST.end(3, b"recover", index=64, rules=rules_with(2))
OLD, NEW, UNPROVEN = FIRST.prove, partial(SECOND.prove, index=256), partial(FIRST.prove, epoch=1)


def test_removed_sequencers_do_not_count_but_their_lines_must_be_valid():
    assert len(members_of(rules_with(128, 120))) == 8
    valid, keys = rules_with(3, 1), [b64encode(public(it)) for it in KEYS]
    for text in [
        rules_with(2, 1), rules_with(2, 2), rules_with(10, 1), rules_with(129, 127),
        valid.replace(b"removed/1", b"removed/2"), valid.replace(b" s2 ", b" s0 "),
        valid.replace(keys[2], keys[0]), valid.replace(keys[0], b64encode(bytes(32))),
    ]:
        with pytest.raises(NotVerified) as caught:
            members_of(text)
        assert caught.value.code == "policy-layer2"


def test_a_saved_receipt_verifies_under_the_policy_of_its_signers():
    for name, given, signers, prove, expected in [
        ("first pair", THIRD.chain, (0, 1), None, True),
        ("removed standby", THIRD.chain, (2, 1), None, True),
        ("current pair", THIRD.chain, (2, 3), None, False),
        ("never a pair", THIRD.chain, (0, 2), None, "receipt-stranger"),
        ("no chain", SECOND.text, (0, 1), None, "receipt-stranger"),
        ("old batch", SECOND.chain, (), OLD, True),
        ("later head", SECOND.chain, (), partial(NEW, epoch=0), False),
        ("beyond the end", SECOND.chain, (), partial(OLD, index=256), UNKNOWN),
        ("later epoch", SECOND.chain, (), UNPROVEN, UNKNOWN),
        ("discarded", RECOVERED.chain, (), OLD, UNKNOWN),
    ]:
        try:
            result = verify_receipt(given, REQUEST, answer(signers, prove, REQUEST)).ended
        except NotVerified as error:
            result = error.code
        assert result == expected, name


def test_a_live_receipt_needs_keys_of_the_newest_policy():
    for name, given, signers, prove, served, expected in [
        ("new standby", FIRST.text, (1, 2), None, SECOND.chain, 200),
        ("unknown standby", FIRST.text, (1, 2), None, b"", "receipt-stranger"),
        ("removed leader", SECOND.chain, (0, 1), None, b"", "epoch-change"),
        ("removed standby", SECOND.text, (1, 0), None, b"", "epoch-change"),
        ("new batch", FIRST.text, (), NEW, SECOND.chain, 200),
        ("later head", FIRST.text, (), partial(NEW, epoch=0), SECOND.chain, 200),
        ("unserved", FIRST.text, (0, 1), UNPROVEN, b"", "policy-unserved"),
        ("current epoch, old keys", SECOND.chain, (1, 2), UNPROVEN, b"", UNKNOWN),
        ("ended meanwhile", FIRST.text, (), NEW, THIRD.chain, 200),
        ("old batch and leader", SECOND.chain, (0, 1), OLD, b"", "epoch-change"),
        ("old batch alone", SECOND.chain, (), OLD, b"", "field-missing"),
    ]:
        assert call(trusting(given), partial(answer, signers, prove), served) == expected, name


def test_a_retry_with_the_other_form_of_its_key_fetches_the_chain_once():
    world = trusting(FIRST.text)
    for _ in range(2):
        status = call(world, lambda it: answer((1, 2), None, with_other_key_form(it)), SECOND.chain)
        assert status == 200
    assert len(world.sent) == 3


def send(given, signers, prove, wait="soft"):
    world = trusting(given)
    world.answers[A] = [partial(answer, signers, prove)]
    exchanges = []

    def steps():
        exchanges.append((yield from world.service.send([A], with_wait(REQUEST, wait), True)))
        return exchanges[0]

    result = world.run(steps())
    return exchanges[0] if exchanges else result


def test_the_keys_of_an_ended_epoch_cannot_make_a_new_request_final():
    for given in SECOND.chain, SECOND.text:
        promised = send(given, (1,), OLD)
        assert not promised.verdict.verified
        assert b"quorate-final" not in dict(promised.response.fields)
        assert send(given, (1,), OLD, "final") == "layer2-not-final"
        assert send(given, (1,), partial(SECOND.prove, epoch=0), "final").verdict.verified


def test_a_fetched_receipt_needs_a_policy_no_older_than_its_promise():
    early, late = send(FIRST.text, (0, 1), None), send(SECOND.chain, (1, 2), OLD)
    for promised, given, prove, served, expected in [
        (early, FIRST.text, NEW, SECOND.chain, (200, 1)),
        (early, SECOND.chain, OLD, b"", (200, 1)),
        (early, FIRST.text, NEW, b"", (UNKNOWN, 0)),
        (late, SECOND.chain, OLD, b"", (UNKNOWN, 1)),
        (late, FIRST.text, OLD, b"", ("quorum-missing", 0)),
        (late, FIRST.text, NEW, THIRD.chain, (200, 2)),
    ]:
        final = byte_sequence(answer((), prove, promised.request).fields[-1][1])
        world = trusting(given)
        world.answers[A] = [Response(200, [], final), Response(200, [], served)]
        assert (world.run(world.service.settle(promised)), world.service.policy.epoch) == expected
