"""Tests each library against mock gateways: what it sends, what it returns, and how it fails."""

import datetime
import gzip
import io
import ipaddress
import itertools
import ssl
import threading

import httpx
import pytest
import requests
from cryptography import x509
from cryptography.hazmat.primitives import serialization

import quorate_client.httpx
import quorate_client.requests
from cluster import TIMEOUT_S
from mocks import CLOSED, header
from quorate_client import NoResponse, NotVerified, Refused, Response, Service, Unsendable, fetch
from quorum import POLICY, new_key, prove, refuse


def service(*urls, **options):
    limits = dict.fromkeys(["max_time", "attempt_time", "hedge_after"], TIMEOUT_S)
    return Service(POLICY, urls, **{**limits, **options})


def failure(kind, driver, *arguments, **options):
    """Returns the code of an error that is of this kind, and also the library's own."""
    with pytest.raises(kind) as caught:
        driver.request(*arguments, **options)
    assert isinstance(caught.value, driver.Error)
    assert caught.value.request.method == arguments[0]
    return caught.value.code


def test_the_caller_gets_only_what_the_proof_covers(connect, mock):
    def answer(request):
        response = prove(request, fields=[(b"set-cookie", b"a=1"), (b"set-cookie", b"b=2")])
        added = b"x-admin", b"quorate-verdict", b"quorate-soft", b"refresh"
        response.fields += [(name, b"yes") for name in added]
        return response

    gateway = mock(answer)
    driver = connect(service(gateway.url))
    response = driver.request("GET", gateway.url)
    assert (response.content, response.headers["quorate-verdict"]) == (b"tea", "verified")
    assert "yes" not in str(dict(response.headers))
    assert (getattr(response, "reason", None) or response.reason_phrase) == "OK"
    assert driver.exchange_of(response).verdict.fresh
    driver.request("GET", gateway.url)
    assert header(gateway.requests[1], b"cookie") == b"a=1; b=2"
    assert len(gateway.peers) == 1


def test_a_forged_response_raises_and_sets_no_cookie(connect, mock):
    def answer(request):
        response = prove(request)
        response.fields.append((b"set-cookie", b"a=1"))
        return response

    gateway = mock(answer)
    driver = connect(service(gateway.url))
    assert failure(NotVerified, driver, "GET", gateway.url) == "not-in-log"
    assert not driver.client.cookies


def test_a_compressed_response_is_neither_requested_nor_decompressed(connect, mock):
    def answer(request):
        response = prove(request)
        response.fields.append((b"content-encoding", b"gzip"))
        response.body = gzip.compress(response.body)
        return response

    gateway = mock(answer)
    driver = connect(service(gateway.url))
    assert failure(NotVerified, driver, "GET", gateway.url) == "content-coded"
    assert header(gateway.requests[0], b"accept-encoding") == b"identity"


def test_the_target_is_verified_as_the_library_normalises_it(connect, mock):
    gateway = mock(prove)
    driver = connect(service(gateway.url))
    for target in [
        "", "/?", "/tée/😀?q=é ü&r=%e9", "/a/../b/./c", "/%2e%2e/%7e%2f", "//a//b", "/100%?%zz",
        "/[a]|{b}^?c[]=`d`", "/a#fragment", "/a;b?c?d",
    ]:
        assert driver.request("GET", gateway.url + target).content == b"tea", target


def test_a_streamed_body_is_sent_whole_to_each_gateway(connect, mock):
    busy, gateway = mock(lambda _: refuse(503, "overloaded")), mock(prove)
    for body in iter([b"t", b"", b"\xc3\xa9"]), io.BytesIO(b"t\xc3\xa9"), "té":
        connect(service(busy.url, gateway.url)).request("PUT", busy.url, body=body)
    assert [it.body for it in busy.requests + gateway.requests] == [b"t\xc3\xa9"] * 6
    assert busy.keys == gateway.keys
    assert gateway.url.endswith(header(gateway.requests[0], b"host").decode())


def test_bodies_of_32_mebibytes_pass_and_an_endless_one_is_not_sent(connect, mock):
    gateway, body = mock(lambda request: prove(request, body=request.body)), bytes(32 << 20)
    driver = connect(service(gateway.url))
    assert driver.request("PUT", gateway.url, body=body).content == body
    endless = itertools.repeat(bytes(1 << 20))
    assert failure(Unsendable, driver, "PUT", gateway.url, body=endless) == "body-too-large"


def test_a_request_that_no_proof_could_cover_is_not_sent(connect, mock):
    gateway = mock(prove)
    driver = connect(service(gateway.url))
    for name, value, code in [
        ("Content-Encoding", "gzip", "content-coded"),
        ("Content-Digest", "sha-256=:AA==:", "content-digest-wrong"),
        ("Accept", b"\xe9", "field-value"),
        ("X-A", "a\0b", "request-unwritable"),
    ]:
        assert failure(Unsendable, driver, "PUT", gateway.url, {name: value}) == code
    assert gateway.requests == []


def test_a_redirect_to_another_site_is_not_followed(connect, mock):
    other = mock(prove)
    gateway = mock(lambda request: prove(request, 302, [(b"location", other.url.encode())]))
    assert failure(Unsendable, connect(service(gateway.url)), "GET", gateway.url) == "no-gateway"
    assert other.requests == []


def test_a_refusal_and_a_closed_port_raise_the_librarys_errors(connect, mock):
    gateway = mock(lambda _: refuse(413, "body-too-large"))
    assert failure(Refused, connect(service(gateway.url)), "GET", gateway.url) == "body-too-large"
    driver = connect(service(CLOSED))
    assert failure(driver.ConnectError, driver, "GET", CLOSED) == "connect"


OK = b"HTTP/1.1 200 OK\r\n"
HOSTILE = {
    "endless body": (OK + b"\r\n", bytes(1 << 16), "answer-too-large"),
    "endless header": (OK + b"a: ", b"a" * 4096, "connection-broken"),
    "endless headers": (OK, b"a: b\r\n" * 1000, "connection-broken"),
    "truncated body": (OK + b"content-length: 9\r\n\r\ntea", None, "connection-broken"),
    "not HTTP": (b"\x15\x03\x01\r\n\r\n", None, "connection-broken"),
}


@pytest.mark.parametrize("name", HOSTILE)
def test_a_hostile_response_is_read_within_bounds(connect, mock, name):
    start, repeated, code = HOSTILE[name]
    rest = itertools.repeat(repeated) if repeated else []
    gateway = mock(lambda _: itertools.chain([start], rest))
    driver = connect(service(gateway.url, response_bytes_max=1 << 20))
    assert failure(NoResponse, driver, "GET", gateway.url) == code


@pytest.fixture
def dripping(mock):
    """Starts a gateway that sends one byte at a time, until the test ends."""
    done = threading.Event()

    def drip(start, pause_s):
        yield start
        while not done.wait(pause_s):
            yield b"a"

    yield lambda start, pause_s=0.01: mock(lambda _: drip(start, pause_s))
    done.set()


@pytest.mark.parametrize("start", [OK + b"a: ", OK + b"\r\n"])
def test_a_response_that_never_ends_times_out(connect, dripping, start):
    gateway = dripping(start)
    driver = connect(service(gateway.url, max_time=0.2))
    assert failure(driver.Timeout, driver, "GET", gateway.url) == "timed-out"


def test_the_callers_timeout_limits_each_attempt(connect, dripping):
    gateway = dripping(b"", TIMEOUT_S)
    driver = connect(service(gateway.url))
    assert failure(driver.Timeout, driver, "GET", gateway.url, timeout=0.05) == "timed-out"


@pytest.fixture
def private_authority(tmp_path):
    """Returns a server's TLS context, and the file of its self-signed certificate."""
    key, now = new_key(9), datetime.datetime.now(datetime.timezone.utc)
    name, day = x509.Name.from_rfc4514_string("CN=test"), datetime.timedelta(days=1)
    builder = x509.CertificateBuilder(name, name, key.public_key(), 1, now - day, now + day)
    address = x509.SubjectAlternativeName([x509.IPAddress(ipaddress.ip_address("127.0.0.1"))])
    pem, path = serialization.Encoding.PEM, tmp_path / "authority.pem"
    certificate = builder.add_extension(address, critical=False).sign(key, None).public_bytes(pem)
    secret = key.private_bytes(pem, serialization.PrivateFormat.PKCS8, serialization.NoEncryption())
    path.write_bytes(certificate + secret)
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(path)
    return context, str(path)


def test_a_private_authority_must_be_trusted(connect, mock, private_authority):
    context, path = private_authority
    gateway = mock(prove, tls=context)
    assert connect(service(gateway.url), path).request("GET", gateway.url).content == b"tea"
    driver = connect(service(gateway.url))
    assert failure(driver.ConnectError, driver, "GET", gateway.url) == "tls-untrusted"


def test_httpx_joins_repeated_headers_and_leaves_the_callers_request_unchanged(mock):
    gateway = mock(prove)
    headers = [("accept", "a"), ("Accept", "b"), ("cookie", "c=1"), ("cookie", "d=2")]
    request = httpx.Request("GET", gateway.url, headers=headers)
    with httpx.Client(transport=quorate_client.httpx.QuorateTransport(service(gateway.url))) as it:
        assert [it.send(request).text for _ in range(2)] == ["tea", "tea"]
    sent = [header(gateway.requests[0], name) for name in (b"accept", b"cookie")]
    assert (sent, len(set(gateway.keys))) == ([b"a, b", b"c=1; d=2"], 2)


def test_a_response_that_bypassed_the_driver_has_no_verdict():
    with pytest.raises(NotVerified):
        quorate_client.httpx.exchange_of(httpx.Response(200))
    with pytest.raises(NotVerified):
        quorate_client.requests.exchange_of(requests.Response())


def test_the_standard_librarys_driver_raises_its_own_errors(mock):
    with pytest.raises(ConnectionRefusedError) as caught:
        fetch.send(CLOSED, POLICY)
    assert caught.value.code == "connect"
    with pytest.raises(ValueError, match="not an http or https URL"):
        fetch.send("ftp://a/", POLICY)
    with pytest.raises(fetch.NO_RESPONSE):
        fetch.send(mock(lambda _: [HOSTILE["truncated body"][0]]).url, POLICY)
    gateway = mock(lambda _: Response(502, [], b""))
    request = fetch.prepare("", "GET", (), b"", "soft")
    assert fetch.ask(gateway.url, request).status == 502
