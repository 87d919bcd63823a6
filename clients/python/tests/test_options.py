"""Tests that the libraries' bodies, options and copies work as they do without Quorate."""

import array
import copy
import io
import pickle

import httpx
import pytest
import requests
import urllib3

from mocks import CLOSED, header
from quorate_client import NotVerified, Response, Signer, Unsendable, fetch, verify
from quorate_client.httpx_client import QuorateClient
from quorate_client.requests import QuorateAdapter
from quorate_client.signing import Secret
from quorum import POLICY, prove
from test_drivers import service

COPIES = copy.copy, copy.deepcopy, lambda it: pickle.loads(pickle.dumps(it))


def session_at(url, **options):
    return QuorateAdapter(service(url, **options)).mount(requests.Session())


def echo_after_redirect(request):
    if request.path == b"/":
        return prove(request, 307, [(b"location", b"http://%s/b" % header(request, b"host"))])
    return prove(request, body=request.body + header(request, b"authorization"))


def test_a_redirect_after_a_failover_keeps_credentials_and_a_streamed_body(connect, mock):
    driver = connect(service(CLOSED, mock(echo_after_redirect).url))
    assert driver.request("PUT", CLOSED, {"Authorization": "b"}, iter([b"a"])).text == "ab"


def test_every_body_of_requests_arrives(mock):
    url = mock(echo_after_redirect).url
    for body in (
        bytearray(b"a=bc"), memoryview(b"a=bc"), array.array("H", b"a=bc"), io.StringIO("a=bc"),
        io.BytesIO(b"a=bc"), {"a": "bc"}, iter(["a=", b"bc"]),
    ):
        assert session_at(url).put(url, data=body).text == "a=bc"


def test_a_body_of_numbers_is_refused(connect):
    with pytest.raises(Unsendable, match="not int"):
        connect(service(CLOSED)).request("PUT", CLOSED, body=iter([1]))


def test_the_options_of_requests_work_or_are_refused(mock):
    url = mock(prove).url
    for timeout in (60, None), urllib3.Timeout(total=60), urllib3.Timeout(read=60, total=90):
        assert session_at(url).get(url, timeout=timeout, stream=True).raw.read() == b"tea"
    for timeout in "1", 0, (1, 2, 3):
        with pytest.raises(ValueError, match="imeout") as caught:
            session_at(url).get(url, timeout=timeout)
        assert not caught.value.may_have_executed
    with pytest.raises(TypeError, match="max_time"):
        QuorateAdapter(service(url), max_retries=3)


def test_a_proxy_and_a_mount_of_httpx_are_used_and_verified(mock):
    proxy = mock(lambda _: Response(200, [])).url
    for options in {"proxy": proxy}, {"mounts": {"all://": httpx.HTTPTransport(proxy=proxy)}}:
        with QuorateClient(service(CLOSED), **options) as client, pytest.raises(NotVerified):
            client.get("/")


def test_a_copied_response_keeps_its_exchange(connect, mock):
    url = mock(echo_after_redirect).url
    driver = connect(service(url))
    response = driver.request("PUT", url, body=b"a")
    for other in (make(response) for make in COPIES):
        assert driver.exchange_of(other) == driver.exchange_of(response)
        assert (other.text, driver.settle(other).text) == ("a", "a")


def test_a_copied_session_still_signs_and_verifies(mock):
    gateway = mock(prove)
    session = session_at(gateway.url, signer=Signer(bytes(32), Secret(bytes(32))))
    for make in COPIES:
        assert make(session).get(gateway.url).headers["quorate-verdict"] == "verified"
        assert header(gateway.requests[-1], b"signature")


def test_fetch_verified_returns_only_proven_headers_which_still_verify(mock):
    def answer(request):
        response = prove(request)
        response.fields.append((b"x-total", b"9"))
        return response

    gateway = mock(answer)
    _, response = fetch.fetch_verified(gateway.url, POLICY, "PUT", [(b"x-a", b"1")], "text")
    assert not header(response, b"x-total")
    assert verify(POLICY, gateway.requests[0], response).verified
