"""Tests every driver against a program behind `quorate dev --run`."""

import os
import pathlib
import shlex
import sys
import uuid

import pytest

from cluster import Cluster
from mocks import forward, without
from quorate_client import NotVerified, Signer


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
