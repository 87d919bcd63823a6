"""Tests which form of proof a request asks for."""

import pytest

import group_vectors as groups
from mocks import header
from quorate_client import Policy, Refused, fetch
from quorum import new_key, public, refuse, vkey


def part(group, witnesses):
    keys = (vkey(b"r%d" % at, 4, public(new_key(at)))[1].decode() for at in range(1, witnesses))
    return groups.part(group) + "".join(f"witness w{at} {key}\n" for at, key in enumerate(keys))


@pytest.mark.parametrize(("text", "expected"), [
    (part("", 10), b"proof=inline"),
    (part("", 11), b""),
    (groups.bundle("g", g=part("g", 11)), b""),
    (groups.bundle("g0 g1", g0=part("g0", 11)), b"proof=inline"),
    (part("g0", 11), b"proof=inline"),
], ids=["ten", "eleven", "one group", "two groups", "one of two groups"])
def test_only_few_witnesses_or_several_groups_ask_for_an_inline_proof(mock, text, expected):
    gateway = mock(lambda _: refuse(400, "bad"))
    with pytest.raises(Refused):
        fetch.send(gateway.url, Policy(text.encode()))
    assert header(gateway.requests[0], b"prefer") == expected
