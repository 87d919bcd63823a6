"""Tests every driver against a program behind `quorate dev --run`."""

import os
import pathlib
import shlex
import sys
import uuid

import pytest

from cluster import Cluster
from mocks import forward, without
from quorate_client import NoResponse, NotVerified, Signer
from quorate_client.request import with_header


@pytest.fixture(scope="module")
def cluster():
    # The sandbox does not let a program use the tests' virtual environment.
    run = f"exec {shlex.quote(os.path.realpath(sys.executable))} counter.py"
    started = Cluster("--files", pathlib.Path(__file__).with_name("program"), "--run", run)
    yield started
    started.stop()


def test_a_request_whose_response_is_lost_is_executed_once(cluster, connect, mock):
    executed = []

    def lose(request):
        executed.append(forward(cluster.gateways[0], request).body)
        return []

    lossy, path = mock(lose).url, f"/{uuid.uuid4()}"
    driver = connect(cluster.service([lossy, *cluster.gateways[1:]]))
    assert driver.request("POST", lossy + path, body=b"tea").text == "1"
    assert (executed, driver.request("GET", lossy + path).text) == ([b"1"], "1")


def test_other_headers_pass_in_both_directions(cluster, connect):
    response = connect(cluster.service()).request("GET", cluster.gateways[0], {"X-Colour": "red"})
    assert response.headers["x-colour"] == "red"
    assert not {"date", "server-timing", "link"} & set(response.headers)


@pytest.mark.parametrize("replacement", [[], [(b"x-colour", b"blue")]])
def test_a_gateway_that_drops_or_alters_a_header_is_detected(cluster, connect, mock, replacement):
    def alter(request):
        without(request, b"x-colour")
        request.fields += replacement
        return forward(cluster.gateways[0], request)

    byzantine = mock(alter).url
    with pytest.raises(NotVerified, match="x-colour") as caught:
        connect(cluster.service([byzantine])).request("GET", byzantine, {"X-Colour": "red"})
    assert caught.value.code == "field-unbound"


def test_each_redirect_is_signed_again_and_a_repeated_chain_executes_once(cluster, connect):
    driver = connect(cluster.service(signer=Signer.from_file(cluster.key)))
    name, gateway = uuid.uuid4().hex, cluster.gateways[0]
    key = {"Idempotency-Key": uuid.uuid4().hex}
    texts = [driver.request("POST", f"{gateway}/307/{name}", key, b"a").text for _ in range(2)]
    assert texts == ["1", "1"]
    assert driver.request("POST", f"{gateway}/307/{name}", body=b"a").text == "2"
    assert driver.request("POST", f"{gateway}/303/{name}", body=b"a").text == "2"


@pytest.mark.parametrize("has_own_key", [False, True])
@pytest.mark.parametrize("status", [303, 307])
def test_an_error_after_redirects_has_the_first_key(cluster, connect, mock, status, has_own_key):
    gateway, name = cluster.gateways[0], uuid.uuid4().hex

    def lose_last(request):
        response = forward(gateway, request)
        return [] if response.status == 200 else response

    lossy, path = mock(lose_last), f"/307/{status}/{name}"
    headers = {"Idempotency-Key": name} if has_own_key else {}
    with pytest.raises(NoResponse) as caught:
        connect(cluster.service([lossy.url])).request("POST", lossy.url + path, headers)
    assert caught.value.idempotency_key == lossy.keys[0]
    again = {"Idempotency-Key": caught.value.idempotency_key}
    response = connect(cluster.service()).request("POST", gateway + path, again)
    counts = [it.text for it in (*response.history, response)]
    assert counts == ["1", "1", "1" if status == 307 else "0"]


def test_a_gateway_cannot_alter_a_signed_header(cluster, connect, mock):
    def alter(request):
        return forward(cluster.gateways[0], with_header(request, b"x-colour", b"blue"))

    byzantine = mock(alter).url
    service = cluster.service([byzantine, *cluster.gateways], signer=Signer.from_file(cluster.key))
    headers = {"X-Colour": "red", "X-Empty": "", "Prefer": "a", "Cookie": "a=1;b=2"}
    response = connect(service).request("POST", f"{byzantine}/{uuid.uuid4()}", headers)
    assert (response.headers["x-colour"], response.text) == ("red", "1")


def test_a_retry_may_change_incidental_headers(cluster, connect):
    driver, name = connect(cluster.service()), uuid.uuid4().hex
    for attempt in "01":
        headers = {"Idempotency-Key": name, "User-Agent": attempt, "X-Retry-Count": attempt}
        assert driver.request("POST", f"{cluster.gateways[0]}/{name}", headers).text == "1"


def test_a_write_to_all_gateways_at_once_is_executed_once(cluster, connect):
    for signer in None, Signer.from_file(cluster.key):
        driver = connect(cluster.service(hedge_after=0, signer=signer))
        url = f"{cluster.gateways[0]}/{uuid.uuid4()}"
        assert [driver.request("POST", url).text for _ in range(5)] == list("12345")
