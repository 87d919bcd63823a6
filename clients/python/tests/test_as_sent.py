"""Tests that an accepted response answers the request that was sent, without sockets."""

import json
import re
from dataclasses import replace

import pytest

from cluster import CHECKOUT
from mocks import header
from quorate_client import NotVerified, Policy, Refused, Request, Response, Service, Signer, verify
from quorate_client.answer import check
from quorate_client.as_sent import Tolerance, check_as_sent
from quorate_client.request import with_header
from quorate_client.verifier import NOT_IN_LOG, check_bound_headers, signer_of
from quorum import LAYER2, POLICY, SALT, TEXT, digests, new_key, prove, public
from test_service import BROKEN, A, B, World, queue

VECTORS = json.loads((CHECKOUT / "crates/proof/testdata/as_sent.json").read_text())
RULES_1 = Policy(TEXT.replace(b"# quorate-rules/2\n", b""))
WITH_SIGNER = Policy(TEXT + b"# quorate-requests/1\n")
SIGNER = Signer(public(new_key(1)), new_key(1).sign)
OWN_KEY = [(b"idempotency-key", b"mine")]


def exchange_of(case):
    sent, bound = ([(n.encode(), v.encode()) for n, v in case[it]] for it in ("sent", "bound"))
    headers = [(b"bound-request-fields", digests(bound))] if bound else []
    headers += [(b"first-answer", b"1")] if case.get("first_answer") else []
    covers = [f"{name};req".encode() for name in case.get("covered", [])] + list(dict(headers))
    headers += [(b"quorate-covers", b", ".join(covers))] if covers else []
    return Request(b"GET", b"/", b"?", sent), Response(200, headers), SALT


def refused_header(function, *arguments):
    try:
        return function(*arguments)
    except NotVerified as error:
        assert error.code == "field-unbound"
        return error.message.split("`")[1]


def problem(status, code):
    def answer(request):
        body = json.dumps({"code": code}).encode()
        return prove(request, status, [(b"content-type", b"application/problem+json")], body)

    return answer


def covering(request, name, value):
    return prove(request, fields=[(name, value), (b"quorate-covers", name)], bind=False)


def adding(request):
    return prove(with_header(request, b"x-added", b"1"))


REUSED = problem(422, "idempotency-key-reused")


@pytest.mark.parametrize("case", VECTORS["cases"], ids=lambda case: case["name"])
def test_the_headers_are_judged_as_in_the_shared_vectors(case):
    policy = RULES_1 if case.get("rules") == 1 else POLICY
    tolerance = Tolerance(case.get("incidental", ()), case.get("accept_first_answer", False))
    assert refused_header(check_as_sent, policy, *exchange_of(case), tolerance) == case["refused"]


@pytest.mark.parametrize("case", VECTORS["signers"], ids=lambda case: case["name"])
def test_the_signer_is_judged_as_in_the_shared_vectors(case):
    assert refused_header(check_bound_headers, WITH_SIGNER, *exchange_of(case)) == case["refused"]
    check_bound_headers(POLICY, *exchange_of(case))


def test_an_added_header_fails_a_call_but_not_a_saved_exchange():
    world = World({A: [adding]})
    assert (world.call(), "`incidental`" in world.error.message) == ("field-unbound", True)
    assert verify(POLICY, world.sent[0].request, adding(world.sent[0].request))
    assert World({A: [adding]}, incidental=["X-Add*"]).call() == 200


@pytest.mark.parametrize("incidental", ["x-a", ["x a"], [""], [b"x-a"]])
def test_incidental_must_be_a_list_of_names(incidental):
    with pytest.raises(ValueError, match="list of header names"):
        Service(POLICY, A, incidental=incidental)


def test_the_returned_request_lacks_only_the_incidental_headers_that_differ():
    request = Request(b"GET", b"/", b"?", [(b"User-Agent", b"a"), (b"X-Retry-Count", b"1")])
    response = prove(with_header(request, b"x-retry-count", b"0"))
    _, covered = check(POLICY, request, response, allows_receipt=False)
    assert covered == replace(request, fields=request.fields[:1])
    assert verify(POLICY, covered, response)


def test_a_first_answer_needs_the_option_and_the_callers_key():
    answers = {A: [lambda request: covering(request, b"first-answer", b"1")]}
    assert World(answers).call(fields=OWN_KEY) == "field-unbound"
    assert World(answers, accept_first_answer=True).call() == "field-unbound"
    assert World(answers, accept_first_answer=True).call(fields=OWN_KEY) == 200


@pytest.mark.parametrize(("status", "code"), [
    (401, "signature-outside-window"), (401, "signature-wrong"), (409, "answered-before"),
    (422, "idempotency-key-reused"), (503, "replay-table-full"), (503, "layer2-behind"),
    (503, "forced-queue-full"), (400, "field-repeated"), (431, "fields-too-long"),
])
def test_a_refusal_that_a_copy_can_earn_is_an_error_and_a_write_keeps_its_key(status, code):
    world = World({A: [problem(status, code)], B: [problem(status, code)]}, LAYER2, signer=SIGNER)
    assert world.call() == code
    assert isinstance(world.error, Refused) and "outcome is unknown" in world.error.message
    assert set(world.keys()) == {world.error.idempotency_key.encode()}
    assert World({A: [problem(status, code)], B: [prove]}, LAYER2).call() == 200


def test_other_proven_errors_are_responses():
    assert World({A: [REUSED]}).call(fields=OWN_KEY) == 422
    for status, code in (401, "signature-required"), (400, "field-value"), (422, ["a"]):
        assert World({A: [problem(status, code)]}).call() == status


@pytest.mark.parametrize("method", [b"GET", b"HEAD"])
def test_a_read_replaces_a_spoiled_key_unless_it_is_the_callers(method):
    for answers, fields, expected in [
        ({A: [adding], B: [prove]}, [], (200, "ab", 2)),
        ({A: [BROKEN], B: [REUSED, prove]}, [], (200, "abb", 2)),
        ({A: [REUSED], B: [REUSED]}, [], ("idempotency-key-reused", "ab", 2)),
        ({A: [adding], B: [adding]}, OWN_KEY, ("field-unbound", "ab", 1)),
    ]:
        world = World(answers)
        result = world.call(method=method, fields=fields)
        assert (result, world.order(), len(set(world.keys()))) == expected


def test_an_error_about_a_forced_request_has_the_key_of_that_request():
    world = World({A: [queue, problem(409, "answered-before")]}, LAYER2)

    def steps():
        queued = yield from world.service.call(A, Request(b"PUT", b"/", b"?", []))
        return (yield from world.service.settle(queued))

    assert world.run(steps()) == "answered-before"
    assert world.error.idempotency_key.encode() == world.keys()[0]


@pytest.mark.parametrize(("policy", "prefer", "names"), [
    (RULES_1, b"a", b"cookie"), (POLICY, b"a", b"cookie prefer x-a"),
    (WITH_SIGNER, b"proof=link, wait=final", b"cookie x-a"),
])
def test_a_signature_covers_the_headers_that_must_arrive(policy, prefer, names):
    headers = [(name, b"1") for name in b"X-A x-b x_c Via User-Agent Cookie".split()]
    request = Request(b"PUT", b"/", b"?", [*headers, (b"Prefer", prefer)])
    service = Service(policy, A, signer=SIGNER, incidental=["x-b", "cookie"])
    listed, _, rest = header(service.completed(request, 1), b"signature-input").partition(b")")
    assert re.findall(rb'"(.*?)"', listed)[6:] == names.split()
    assert rest.endswith(b';tag="quorate-complete"') == (policy is WITH_SIGNER)


def test_a_response_to_an_unsigned_copy_is_refused():
    def honest(request):
        bound = digests([(b"quorate-signer", signer_of(request))])
        return covering(request, b"bound-request-fields", bound)

    world = World({A: [prove], B: [honest]}, WITH_SIGNER, signer=SIGNER)
    assert (world.call(), world.order(), len(set(world.keys()))) == (200, "ab", 1)


def test_a_guessed_content_type_is_named_if_nothing_else_changed() -> None:
    def message_of(key: bytes, *added: tuple[bytes, bytes]) -> str:
        request = Request(b"GET", b"/", b"?", OWN_KEY)
        response = prove(with_header(request, b"idempotency-key", key))
        with pytest.raises(NotVerified) as raised:
            check(POLICY, request, replace(response, fields=[*response.fields, *added]), False)
        assert raised.value.code == "not-in-log"
        return raised.value.message

    guessed, other = (b"Content-Type", b"text/plain"), (b"ETag", b'"1"')
    for key in b"mine", b'"mine"':
        assert "without its Content-Type: a front end" in message_of(key, guessed)
        assert message_of(key, other) == message_of(key, guessed, other) == NOT_IN_LOG
