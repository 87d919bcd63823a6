"""Tests policy bundles, and that only a tenant's group can answer for it, without sockets."""

import json
import random
from functools import partial

import pytest

import group_vectors as groups
from mocks import header
from quorate_client import NotVerified, Policy, Signer, verify
from quorate_client.request import with_header
from quorate_client.verifier import parse_request, parse_response
from quorum import new_key, prove, public, refuse
from test_service import A, B, World, linking

VECTORS = json.loads(groups.FILE.read_text())
IN_G0 = groups.tenant_in("g0").encode()


def policy_named(name):
    return Policy(VECTORS["policies"][name].encode())


def error_of(function, *arguments):
    try:
        function(*arguments)
    except NotVerified as error:
        return error.code
    return None


def by(group):
    return partial(groups.prove_in, group)


def test_the_shared_vectors_are_up_to_date():
    assert groups.FILE.read_text() == groups.generate()


def test_tenants_have_the_owners_in_the_shared_vectors():
    for case in VECTORS["tenants"]:
        lines = f"{groups.RULES}{groups.TENANT}{case['by'].replace(':', ' ')}\n"
        lines += "".join(f"{groups.SHARED}{route}\n" for route in case["shared"])
        text = groups.part(case["group"], lines) if case["group"] else groups.bundle("g0 g1", lines)
        owner = Policy(text.encode()).for_request(groups.get(case["path"], case["headers"]))
        assert (owner and owner.group_name.decode()) == case["group"], case


def test_policies_are_parsed_as_in_the_shared_vectors():
    for case in VECTORS["parsing"]:
        assert error_of(policy_named, case["policy"]) == case["error"], case["name"]


@pytest.mark.parametrize("case", VECTORS["exchanges"], ids=lambda case: case["name"])
def test_exchanges_are_judged_as_in_the_shared_vectors(case):
    request = parse_request(case["request"].encode())
    response = parse_response(case["response"].encode(), request.method)
    assert error_of(verify, policy_named(case["policy"]), request, response) == case["error"]


def test_a_bundle_has_no_keys_and_a_verdict_names_the_group():
    policy, request = policy_named("two groups"), groups.get("/")
    assert (policy.keys, policy.origin) == ({}, f"{groups.BASE}/bft".encode())
    assert verify(policy, request, by("g1")(request)).origin == policy.origin + b"/g1"


def test_a_random_bundle_is_valid_exactly_if_its_groups_ascend_and_divide_the_tenants():
    hashes, outcomes = [f"g{number:05b}" for number in range(32)], set()
    for seed in range(200):
        rng, names = random.Random(seed), ["g"]
        for _ in range(rng.randrange(5)):
            at = rng.randrange(len(names))
            names[at : at + 1] = [names[at] + "0", names[at] + "1"]
        for _ in range(rng.randrange(3)):
            at = rng.randrange(len(names))
            names[at : at + rng.randrange(3)] = [rng.choice(hashes)[: rng.randint(1, 4)]]
        names = list(dict.fromkeys(names))
        is_divided = all(sum(map(it.startswith, names)) == 1 for it in hashes)
        expected = None if is_divided and names == sorted(names) else "policy-origin"
        assert error_of(Policy, groups.bundle(" ".join(names)).encode()) == expected, seed
        outcomes.add(expected)
    assert len(outcomes) == 2


def test_a_damaged_bundle_is_refused_or_consists_of_its_parts():
    for seed in range(500):
        rng, text = random.Random(seed), policy_named("ring").text
        pieces = text.splitlines(True) if seed % 2 else [bytes([it]) for it in text]
        at = rng.randrange(len(pieces))
        pieces[at : at + rng.randrange(3)] = rng.choices([*pieces, b"#\n"], k=rng.randrange(2))
        text = b"".join(pieces)
        if error_of(Policy, text) is None:
            parts = [b"policy %s\n%s" % (it.group_name, it.text) for it in Policy(text).parts]
            assert len(parts) == 3 and b"quorate-groups/1\n" + b"".join(parts) == text, seed


@pytest.mark.parametrize(("a", "b", "order", "result"), [
    # After another origin, the client also fetches the chain.
    ([by("g1")], [by("g0")], "aab", 200),
    ([by("g1")], [by("g1")], "aabb", "origin-differs"),
    ([refuse(503, "group-down"), by("g0")], [refuse(502, "group-failed")], "aba", 200),
    ([refuse(421, "group-wrong")], [refuse(504, "group-silent"), by("g0")], "abb", 200),
])
def test_a_call_fails_over_until_the_owner_has_answered(a, b, order, result):
    world = World({A: a, B: b}, policy_named("two groups"))
    assert (world.call(path=b"/shops/" + IN_G0), world.order()) == (result, order)


def test_a_call_notices_a_dropped_preference_and_allows_a_routers_nonce():
    def forward(request):
        bound = [(b"bound-request-fields", b"forward-nonce-1=:AAAAAAAAAAAAAAAAAAAAAA==:")]
        return groups.prove_in("g1", request, fields=[*bound, (b"quorate-covers", bound[0][0])])

    world = World({A: [forward]}, policy_named("two groups"))
    assert world.call() == 200
    assert world.call(fields=[(b"prefer", b"return=minimal")]) == "field-unbound"


def test_an_incidental_tenant_header_still_selects_the_group():
    world = World({A: [by("g1")]}, policy_named("by header"), incidental=["x-*"])
    assert world.call(fields=[(b"x-shop", IN_G0)]) == "origin-differs"


def test_a_signature_covers_the_tenant_header_and_follows_the_rules_of_a_part():
    text = groups.bundle("g0 g1", f"{groups.RULES}# quorate-requests/1\n{groups.BY_HEADER}")
    options = {"signer": Signer(public(new_key(1)), new_key(1).sign), "incidental": ["x-shop"]}
    world = World({A: [refuse(400, "tenant-missing")]}, Policy(text.encode()), **options)
    request = with_header(groups.get("/", [("x-colour", "red")]), b"X-Shop", b"a")
    signed = header(world.service.completed(request, 0), b"signature-input")
    assert b'"x-colour" "x-shop")' in signed and signed.endswith(b'"quorate-complete"')
    assert world.call() == "tenant-missing"


@pytest.mark.parametrize("policy", ["two groups", "g0 alone"])
@pytest.mark.parametrize(("answer", "result"), [
    (by("g0"), 200),
    (by("g1"), "proof-unavailable"),
    (partial(by("g0"), keys="g1"), "log-signature-missing"),
    (partial(prove, origin=b"shop.example/quorate/ffffffffffffffff/bft/g1"), "origin-differs"),
])
def test_only_another_groups_linked_proof_is_unavailable(policy, answer, result):
    world = World({A: linking(answer)}, policy_named(policy))
    assert world.call(path=b"/shops/" + IN_G0) == result
