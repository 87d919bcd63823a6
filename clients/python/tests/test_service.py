"""Tests the decisions in virtual time, without sockets."""

import json

import pytest

from mocks import header, without
from quorate_client import NoResponse, QuorateError, Request, Response, Service, Signer
from quorate_client.steps import Clock, Sleep, Watched
from quorate_client.verifier import byte_sequence
from quorum import LAYER2, POLICY, TIME_MS, new_key, prove, public, refuse

A, B = "http://a", "http://b"
DOWN, BROKEN = NoResponse("connect", "refused"), NoResponse("connection-broken", "reset")
STANDBY, BUSY = refuse(503, "layer2-not-leading", 1), refuse(503, "overloaded", 2)
FORGED, SILENT = Response(200, [], b"rum"), NoResponse("timed-out", "")


class World:
    """Each server gives its answers in order, and repeats the last one."""

    def __init__(self, answers, policy=POLICY, **options):
        self.now, self.answers, self.sent = 0.0, answers, []
        clock = Clock(lambda: self.now, lambda: TIME_MS / 1000 + 1000 + self.now)
        self.service = Service(policy, list(answers), clock=clock, **options)

    def call(self, url=A, method=b"PUT", path=b"/", fields=()):
        return self.run(self.service.call(url, Request(method, path, b"?", list(fields))))

    def run(self, steps):
        outcome = None
        try:
            while True:
                outcome = self.perform(steps.send(outcome))
        except StopIteration as end:
            return end.value.response.status
        except QuorateError as error:
            self.error = error
            return error.code

    def perform(self, step):
        if isinstance(step, Sleep):
            self.now += step.seconds
            return None
        if isinstance(step, Watched):
            return self.perform(step.send)
        self.sent.append(step)
        answers = self.answers[step.server]
        answer = answers.pop(0) if len(answers) > 1 else answers[0]
        if getattr(answer, "code", "") == "timed-out":
            self.now += step.timeout_s
        return answer(step.request) if callable(answer) else answer

    def order(self):
        return "".join(step.server[-1] for step in self.sent)

    def keys(self):
        return [header(step.request, b"idempotency-key") for step in self.sent]


def queue(request):
    location = b"/.well-known/quorate-layer2/answer/" + b"0" * 32
    return prove(request, 202, [(b"location", location)])


@pytest.mark.parametrize(("policy", "a", "b", "order", "result"), [
    (POLICY, [DOWN], [prove], "ab", 200),
    (POLICY, [FORGED], [BUSY, prove], "abb", 200),
    (POLICY, [refuse(400, "bad")], [prove], "ab", 200),
    (POLICY, [refuse(409, "in-progress"), prove], [DOWN], "aba", 200),
    (POLICY, [FORGED], [refuse(400, "bad")], "ab", "field-missing"),
    (POLICY, [refuse(400, "bad")], [DOWN], "ab", "bad"),
    (POLICY, [DOWN], [BROKEN], "ababab", "connection-broken"),
    (POLICY, [NoResponse("tls-untrusted", "")], [BROKEN], "abbb", "connection-broken"),
    (POLICY, [Response(502, [], b"<html>")], [DOWN], "ababab", "front-end"),
    (POLICY, [Response(400, [], b"[" * 60000)], [DOWN], "ab", "front-end"),
    (POLICY, [refuse(503, "no-quorum")], [DOWN], "ab", "no-quorum"),
    (POLICY, [refuse(503, "busy", 999)], [BUSY, prove], "abab", 200),
    (POLICY, [SILENT], [prove], "ab", 200),
    (LAYER2, [DOWN], [STANDBY] * 5 + [prove], "ab" * 6, 200),
    (LAYER2, [refuse(413, "body-too-large")], [STANDBY], "ab", "body-too-large"),
    (LAYER2, [queue], [STANDBY, prove], "abb", 200),
    (LAYER2, [queue], [DOWN], "ab", 202),
])
def test_servers_are_tried_in_the_rust_clients_order_under_one_key(policy, a, b, order, result):
    world = World({A: list(a), B: list(b)}, policy)
    assert (world.call(), world.order()) == (result, order)
    assert len(set(world.keys())) == 1


def first_step(policy, servers):
    return next(Service(policy, servers).call(A, Request(b"GET", b"/", b"?", [])))


def test_an_attempt_is_watched_only_with_layer_2_and_another_server():
    steps = first_step(LAYER2, [A, B]), first_step(LAYER2, [A]), first_step(POLICY, [A, B])
    assert [isinstance(step, Watched) for step in steps] == [True, False, False]


def test_only_a_status_with_the_role_leading_ends_an_attempt():
    watch, leading = first_step(LAYER2, [A, B]).watch, b'{"role":"leading"}'
    bodies = b'{"role":"standby"}', b'{"view":0}', b'["role"]', b"null", b"\xff"
    assert next(watch) == Sleep(1)
    for outcome in DOWN, Response(503, [], leading), *(Response(200, [], it) for it in bodies):
        asked = next(watch)
        assert (asked.server, asked.timeout_s_max, watch.send(outcome)) == (B, 1, Sleep(0.25))
    next(watch)
    with pytest.raises(StopIteration) as end:
        watch.send(Response(200, [], leading))
    assert end.value.value.code == "timed-out"


def test_retries_obey_retry_after_and_end_at_the_deadline_with_the_key():
    world = World({A: [BUSY]}, max_time=5)
    assert (world.call(), world.order(), world.now) == ("overloaded", "aaa", 4)
    assert world.error.idempotency_key.encode() == world.keys()[0]


def test_a_gateway_that_failed_comes_last_for_a_while():
    world = World({A: [DOWN, prove], B: [prove]})
    world.call()
    world.call()
    world.now += 31
    world.call()
    assert world.order() == "abba"
    assert len(set(world.keys())) == 3


def test_only_the_gateways_and_the_name_of_the_service_are_served():
    world = World({A: [prove], B: [prove]})
    urls = "HTTP://B:80/x", "https://shop.example/", "http://b:81/", "ftp://a/"
    assert [world.call(url) for url in urls] == [200, 200, "no-gateway", "url-scheme"]
    assert world.order() == "ba"


def test_an_old_response_is_refused():
    results = [World({A: [prove]}, max_age=age).call() for age in (999, 1001)]
    assert results == ["too-old", 200]


def linking(answer):
    """Returns two answers: a response that only links to its proof, and that proof."""
    proofs = []

    def link(request):
        response = answer(request, fields=[(b"link", b'<http://b/>; rel="describedby"')])
        proofs.append(byte_sequence(header(response, b"quorate-proof")))
        without(response, b"quorate-proof")
        return response

    return [link, lambda _: Response(200, [], proofs[-1])]


def test_a_linked_proof_is_fetched_from_a_fixed_path():
    link, proof = linking(prove)
    world = World({A: [link, proof]})
    assert (world.call(), world.sent[1].request.path) == (200, b"/.well-known/quorate/proof/0")
    for failure in BROKEN, Response(404, [], b""):
        assert World({A: [link, failure]}).call() == "proof-unavailable"


def test_a_request_is_signed_again_only_with_a_time_that_a_quorum_proved():
    body = json.dumps({"code": "signature-outside-window"}).encode()
    signer = Signer(public(new_key(1)), new_key(1).sign)
    world = World({A: [lambda request: prove(request, 401, body=body), prove]}, signer=signer)
    assert world.call() == 200
    assert b"created=%d;" % (TIME_MS // 1000) in header(world.sent[1].request, b"signature-input")
    unproven = World({A: [refuse(401, "signature-outside-window"), prove]}, signer=signer)
    assert unproven.call() == "signature-outside-window"


def test_a_redirect_gets_a_key_that_is_derived_from_the_callers():
    def redirect(request):
        return prove(request, 307, [(b"location", b"b" if request.path == b"/a" else b"/a")])

    world = World({A: [redirect]})
    for path in b"/a", b"/b", b"/a", b"/b", b"/other":
        world.call(path=path, fields=[(b"idempotency-key", b"mine")])
    derived = world.keys()[1]
    assert derived != b"mine"
    assert world.keys() == [b"mine", derived, b"mine", derived, b"mine"]


def test_a_front_end_is_not_asked_before_its_retry_after():
    world = World({A: [Response(429, [(b"retry-after", b"2")]), prove]})
    assert (world.call(), world.now) == (200, 2)
    late = Response(503, [(b"retry-after", b"Fri, 01 Jan 2100 00:00:00 GMT")])
    world = World({A: [late], B: [BUSY, prove]})
    assert (world.call(), world.order()) == (200, "abb")


def test_a_silent_gateway_leaves_half_of_the_time_to_untried_ones():
    world = World({A: [SILENT], B: [SILENT], "http://c": [prove]}, max_time=12)
    assert (world.call(), [step.timeout_s_max for step in world.sent]) == (200, [6, 3, 3])


@pytest.mark.parametrize(("max_time", "end"), [(12, 6), (100, 15)])
def test_a_linked_proof_gets_only_the_rest_of_its_attempts_time(max_time, end):
    def link_late(request):
        world.now += 4
        return linking(prove)[0](request)

    world = World({A: [link_late, SILENT], B: [prove]}, max_time=max_time)
    assert (world.call(), world.order(), world.now) == (200, "aab", end)


def test_a_gateway_gains_no_time_by_causing_a_new_signature():
    def refuse_late(request):
        world.now += 4
        return prove(request, 401, body=b'{"code":"signature-outside-window"}')

    signer = Signer(public(new_key(1)), new_key(1).sign)
    world = World({A: [refuse_late, SILENT], B: [prove]}, max_time=12, signer=signer)
    assert (world.call(), world.order(), world.now) == (200, "aab", 6)
