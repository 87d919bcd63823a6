"""Tests each library against mock sequencers, of which the first one hangs."""

import json
import queue
import threading

import pytest

from cluster import TIMEOUT_S
from mocks import STATUS, header
from quorate_client import Response, Service
from quorum import LAYER2, prove, refuse

NEVER_S = 100 * TIMEOUT_S


def service(*mocks):
    urls = [it.url for it in mocks]
    return Service(LAYER2, urls, max_time=2 * NEVER_S, attempt_time=NEVER_S, hedge_after=NEVER_S)


def status(**members):
    return Response(200, [], json.dumps(members).encode())


@pytest.fixture
def sequencer(mock):
    """Starts a mock that has one function for its status, and one for the other requests."""
    return lambda report, answer: mock(lambda it: report() if it.path == STATUS else answer(it))


@pytest.fixture
def ended():
    event = threading.Event()
    yield event
    event.set()


def test_a_leader_ends_the_attempt_at_a_server_that_hangs(connect, sequencer, ended):
    arrived, released = threading.Event(), threading.Event()

    def hang(_):
        arrived.set()
        ended.wait(TIMEOUT_S)
        released.set()
        return []

    paused = sequencer(status, hang)
    leader = sequencer(lambda: status(role="leading" if arrived.is_set() else "standby"), prove)
    driver = connect(service(paused, leader))
    assert driver.request("PUT", paused.url, {"X-Secret": "1"}, b"a").content == b"tea"
    assert not released.is_set()
    assert paused.keys == leader.keys
    asked = leader.requests[0]
    assert (asked.path, asked.body, header(asked, b"x-secret")) == (STATUS, b"", b"")


def test_a_false_claim_ends_one_attempt_and_a_standby_ends_none(connect, sequencer, ended):
    asked = queue.SimpleQueue()

    def answer_late(request):
        if len(slow.keys) == 1:
            ended.wait(TIMEOUT_S)
            return []
        for _ in range(2):
            asked.get(timeout=TIMEOUT_S)
        return prove(request)

    def report_standby():
        if len(slow.keys) > 1:
            asked.put(None)
        return status(role="standby")

    def decline(_):
        return refuse(503, "layer2-not-leading")

    slow = sequencer(status, answer_late)
    byzantine = sequencer(lambda: status(role="leading" if slow.keys else "standby"), decline)
    standby = sequencer(report_standby, decline)
    assert connect(service(slow, byzantine, standby)).request("GET", slow.url).content == b"tea"
    assert [len(it.keys) for it in (slow, byzantine, standby)] == [2, 1, 1]
