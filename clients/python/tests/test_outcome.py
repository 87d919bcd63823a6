"""Tests that each error says whether its request may have been executed, also in a copy."""

import copy
import pickle

import httpx
import pytest
import requests

from mocks import CLOSED
from quorate_client import QuorateError, Response, fetch
from quorate_client.httpx_client import QuorateClient
from quorate_client.requests import QuorateAdapter
from quorum import POLICY, prove, refuse
from test_drivers import service


def raised(kind, call, *arguments, **options):
    with pytest.raises(kind) as caught:
        call(*arguments, **options)
    error = caught.value
    for other in copy.copy(error), copy.deepcopy(error), pickle.loads(pickle.dumps(error)):
        assert (type(other), str(other), other.args) == (type(error), str(error), error.args)
        for name in "code", "status", "idempotency_key", "may_have_executed":
            assert getattr(other, name, None) == getattr(error, name, None)
    return error


@pytest.mark.parametrize(("code", "answer"), [
    ("connection-broken", lambda _: []),
    ("bad", lambda _: refuse(400, "bad")),
    ("field-missing", lambda _: Response(200, [])),
    ("no-gateway", lambda it: prove(it, 307, [(b"location", b"http://other.invalid/")])),
])
def test_a_request_that_arrived_may_have_been_executed(connect, mock, code, answer):
    gateway = mock(answer)
    error = raised(QuorateError, connect(service(gateway.url, CLOSED)).request, "PUT", gateway.url)
    assert (error.code, error.may_have_executed) == (code, True)
    assert error.idempotency_key == gateway.keys[0]


def test_a_request_that_never_left_was_not_executed(connect):
    for more in {}, {"Content-Encoding": "gzip"}:
        headers = {"Idempotency-Key": "mine", **more}
        error = raised(QuorateError, connect(service(CLOSED)).request, "PUT", CLOSED, headers)
        assert (error.may_have_executed, error.idempotency_key) == (False, "mine")


def test_the_standard_librarys_errors_have_the_outcome(mock):
    assert not raised(OSError, fetch.send, CLOSED, POLICY).may_have_executed
    assert raised(OSError, fetch.send, mock(lambda _: []).url, POLICY).may_have_executed
    assert raised(QuorateError, fetch.send, mock(prove).url, POLICY, max_age=1).may_have_executed


def test_a_proxy_that_drops_the_response_is_no_failure_to_connect(mock):
    session = QuorateAdapter(service(CLOSED)).mount(requests.Session())
    error = raised(QuorateError, session.put, CLOSED, proxies={"http": mock(lambda _: []).url})
    assert (error.code, error.may_have_executed) == ("connection-broken", True)


def test_the_librarys_own_errors_have_the_first_key(mock):
    gateway = mock(lambda it: prove(it, 500 if it.body else 303, [(b"location", b"/next")]))
    session = QuorateAdapter(service(gateway.url)).mount(requests.Session())
    for client in session, QuorateClient(service(gateway.url), follow_redirects=True):
        client.max_redirects = 1
        for body in None, {"a": "b"}:
            gateway.keys.clear()
            with pytest.raises((requests.RequestException, httpx.HTTPError)) as caught:
                client.post(gateway.url, data=body).raise_for_status()
            assert caught.value.may_have_executed
            assert caught.value.idempotency_key == gateway.keys[0]
