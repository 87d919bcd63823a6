"""Tests that a server that hangs does not hold up a call."""

import asyncio
import threading
import time

import httpx
import pytest

from cluster import TIMEOUT_S
from mocks import header
from quorate_client import Exchange, Policy, Response, fetch, parse_request, parse_response
from quorate_client import verify_receipt as verify
from quorate_client.httpx_client import AsyncQuorateClient
from quorate_client.verifier import byte_sequence
from quorum import prove, refuse
from test_drivers import service
from test_receipt import FINAL, POLICY, REQUEST, RESPONSE


@pytest.fixture
def hanging(mock):
    """Starts gateways that hang. The test fails if it has waited for one."""
    ended, start = threading.Event(), time.monotonic()

    def hang(head):
        yield head
        ended.wait(TIMEOUT_S)

    yield lambda head=b"": mock(lambda _: hang(head))
    ended.set()
    assert time.monotonic() - start < 14


def test_gateways_that_hang_are_overtaken_and_then_come_last(connect, mock, hanging):
    urls = [hanging().url, hanging(b"HTTP/1.1 200 OK\r\n\r\na").url, mock(prove).url]
    shared = service(*urls, hedge_after=0.02)
    assert connect(shared).request("PUT", urls[0]).text == "tea"
    assert shared.servers_for(urls[0])[0] == urls[2]


def test_a_busy_gateway_is_asked_again_while_another_hangs(connect, mock, hanging):
    busy = mock(lambda it: prove(it) if len(busy.keys) > 2 else refuse(503, "overloaded"))
    url = hanging().url
    assert connect(service(url, busy.url, hedge_after=0.02)).request("PUT", url).text == "tea"


def test_a_refusal_does_not_end_a_slow_attempt(connect, mock):
    asked = threading.Event()
    slow = mock(lambda it: asked.wait(TIMEOUT_S) and prove(it))
    other = mock(lambda _: asked.set() or refuse(400, "bad"))
    driver = connect(service(slow.url, other.url, hedge_after=0.02))
    assert (driver.request("PUT", slow.url).text, slow.keys) == ("tea", other.keys)


def test_a_cancelled_call_has_its_key_and_demotes_its_gateway():
    shared, keys = service("http://a", "http://b"), []

    async def call():
        task = asyncio.current_task()

        async def hang(request):
            keys.append(request.headers["idempotency-key"])
            task.cancel()
            await asyncio.Event().wait()

        with pytest.raises(asyncio.CancelledError) as caught:
            await AsyncQuorateClient(shared, transport=httpx.MockTransport(hang)).put("/")
        assert (caught.value.may_have_executed, [caught.value.idempotency_key]) == (True, keys)

    asyncio.run(call())
    assert shared.servers_for("http://a")[0] == "http://b"


def test_a_final_receipt_comes_from_the_sequencer_that_answers(mock, hanging):
    request = parse_request(REQUEST)
    soft = parse_response(RESPONSE.replace(FINAL, b""), request.method)
    final = byte_sequence(header(parse_response(RESPONSE, request.method), b"quorate-final"))
    pages = [Response(200, [], final), Response(202, [])]
    servers = [hanging().url, mock(lambda _: pages.pop()).url]
    promised = Exchange(verify(POLICY, request, soft), request, soft, servers)
    settled = fetch.fetch_final(promised, Policy(POLICY))
    assert verify(POLICY, request, settled.proven_response()).verified
