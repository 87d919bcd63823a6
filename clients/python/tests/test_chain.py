"""Tests saved policy chains, and the saved exchanges of their epochs."""

import json
import random
from base64 import b64decode, b64encode

import pytest

from cluster import CHECKOUT
from members import SITES, Members
from quorate_client import NotVerified, Policy, Request, Service, verifier, verify, verify_read

VECTORS = CHECKOUT / "crates/proof/testdata/epochs"
CHAIN, RECORDED = ((VECTORS / it).read_bytes() for it in ("chain.txt", "recorded/chain.txt"))
SHORT = b"".join(CHAIN.splitlines(keepends=True)[:6])
INVALID, MALFORMED = "policy-chain-invalid", "policy-chain-malformed"


def epoch_or_code(text):
    try:
        return Policy(text).epoch
    except NotVerified as error:
        return error.code


def recorded(name):
    folder = VECTORS / "recorded" / name
    request = verifier.parse_request((folder / "request.http").read_bytes())
    return request, verifier.parse_response((folder / "response.http").read_bytes(), request.method)


def test_the_shared_chain_selects_a_policy_by_the_size_of_a_head():
    chain = Policy(CHAIN)
    assert (chain.epoch, chain.chain_text, chain.text) == (3, CHAIN, chain.at(3).text)
    assert [chain.covering(it).epoch for it in (1, 10, 11, 20, 21, 31)] == [0, 0, 1, 1, 2, 3]


def test_the_shared_invalid_chains_are_refused():
    paths = list(VECTORS.glob("invalid-*.txt"))
    assert len(paths) >= 12
    for path in paths:
        assert epoch_or_code(path.read_bytes()) in (INVALID, MALFORMED), path.name


@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig", "utf-16"])
def test_an_editor_may_save_a_chain(tmp_path, encoding):
    path = tmp_path / "chain.txt"
    path.write_bytes(CHAIN.decode().rstrip().replace("\n", "\r\n").encode(encoding))
    assert Service(path, "http://a").policy.chain_text == CHAIN


@pytest.mark.parametrize("kind, check", [("write", verify), ("read", verify_read)])
def test_a_chain_verifies_the_exchanges_of_each_epoch(kind, check):
    chain = Policy(RECORDED)
    for epoch in range(3):
        verdict = check(chain, *recorded(f"{kind}-{epoch}"))
        assert (verdict.epoch, verdict.ended) == (epoch, epoch < 2)
    with pytest.raises(NotVerified):
        check(chain.first, *recorded(f"{kind}-2"))


def test_a_change_of_any_byte_is_refused():
    for at, byte in enumerate(SHORT):
        for other in {ord("B" if byte == ord("A") else "A"), byte ^ 1}:
            assert isinstance(epoch_or_code(SHORT[:at] + bytes([other]) + SHORT[at + 1 :]), str), at


def test_random_edits_give_a_prefix_of_the_chain_or_an_error():
    below = random.Random(1).randrange

    def mutate(data):
        at, start = below(len(data)), below(len(data))
        inserted = [b"", b"\n", b"\xff" * 4, bytes([below(256)]), data[start : start + 80]]
        return data[:at] + inserted[below(5)] + data[at + [0, 1, 4, len(data)][below(4)] :]

    for _ in range(500):
        lines, at = SHORT.split(b"\n"), [1, 3, 3, 4, 5][below(5)]
        word, value = lines[at].split(b" ")
        lines[at] = word + b" " + b64encode(mutate(b64decode(value)))
        for text in mutate(SHORT), b"\n".join(lines):
            assert isinstance(epoch_or_code(text), str) or SHORT.startswith(text), text


def test_a_chain_is_bounded_and_not_nested():
    assert epoch_or_code(CHAIN + b"a" * (16 << 20)) == "policy-too-long"
    assert epoch_or_code(b"quorate-policies/1\npolicy %s\n" % b64encode(CHAIN)) == MALFORMED


def test_signers_and_end_heads_must_ascend():
    for signers in (0, 1, 1), (0, 2, 1):
        assert epoch_or_code(Members(0).end(1, signers=signers).chain) == INVALID
    assert epoch_or_code(Members(0).end(1).end(2, index=1).chain) == INVALID


def test_only_a_majority_of_sites_ends_an_epoch():
    assert epoch_or_code((VECTORS / "sites.txt").read_bytes()) == 1
    assert epoch_or_code((VECTORS / "invalid-one-site.txt").read_bytes()) == INVALID
    assert epoch_or_code(Members(0, SITES).end(1, signers=(0, 1, 4, 5)).chain) == 1
    assert epoch_or_code(Members(0, SITES).end(1, signers=(0, 1, 2, 4)).chain) == INVALID


def test_the_next_members_certify_a_recovery():
    first = Members(0)
    assert epoch_or_code(first.end(1, b"recover").end(2).chain) == 2
    assert epoch_or_code(first.end(1, b"recover", signers=(0, 1)).chain) == INVALID
    by_old = first.end(1, b"recover", by=first).chain
    for text in by_old, by_old.replace(b"end recover", b"end next"):
        assert epoch_or_code(text) == INVALID


def test_a_bundle_is_a_chain_without_proofs():
    cases = json.loads((VECTORS.parent / "groups/cases.json").read_text())
    name = next(it["policy"] for it in cases["exchanges"] if it["name"] == "g10 of uneven groups")
    bundle = Policy(Policy(cases["policies"][name].encode()).chain_text)
    assert (bundle.epoch, len(bundle.parts)) == (None, 3)


def test_no_policy_counts_for_an_epoch_after_its_own():
    first, request = Members(0), Request(b"GET", b"/", b"?", [])
    chain = Policy(first.end(1, index=2).chain)
    assert verify(chain, request, first.prove(request, index=1)).ended
    for epoch in 1, 2:
        with pytest.raises(NotVerified, match="no log key"):
            verify(chain, request, first.prove(request, index=1, epoch=epoch))


def test_a_write_that_a_recovery_has_replaced_does_not_verify():
    first, request = Members(0), Request(b"GET", b"/", b"?", [])
    recovered = first.end(1, b"recover", index=2)
    chain = Policy(recovered.chain)
    assert verify(chain, request, first.prove(request, index=1)).ended
    assert not verify(chain, request, recovered.prove(request, index=2, epoch=0)).ended
    with pytest.raises(NotVerified, match="no log key"):
        verify(chain, request, first.prove(request, index=2))
