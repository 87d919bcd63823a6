"""Tests every driver against the key-value store of `quorate dev`. The kill comes last."""

import os
import shutil
import signal
import subprocess
import sys
import time
import uuid

import pytest

from cluster import CHECKOUT, EXAMPLE, Cluster, run_readme
from mocks import forward
from quorate_client import NotVerified, Refused, Signer


@pytest.fixture(scope="module")
def cluster():
    started = Cluster()
    yield started
    started.stop()


def new_url(gateway):
    return f"{gateway}/kv/{uuid.uuid4()}"


@pytest.mark.parametrize("read", ["current", "after=1"])
def test_a_read_is_not_ordered_unless_it_is_signed_or_has_the_callers_key(cluster, connect, read):
    driver, url = connect(cluster.service(read=read)), new_url(cluster.gateways[0])
    driver.request("PUT", url, body=b"tea")
    for _ in range(100):  # A loaded cluster may order any read.
        if "quorate-read-proof" in (response := driver.request("GET", url)).headers:
            break
        time.sleep(0.2)
    assert (response.text, driver.exchange_of(response).verdict.read) == ("tea", read.split("=")[0])
    own = {"Idempotency-Key": str(uuid.uuid4()), "Quorate-Read": read}
    assert "quorate-proof" in driver.request("GET", url, own).headers
    signing = connect(cluster.service(read=read, signer=Signer.from_file(cluster.key)))
    assert "quorate-proof" in signing.request("GET", url).headers


def test_responses_without_a_body_and_errors_of_the_service_are_verified(cluster, connect):
    driver, url = connect(cluster.service()), new_url(cluster.gateways[0]) + "é ü?q=ß"
    assert [driver.request("PUT", url, body=b"tea").status_code for _ in range(2)] == [201, 204]
    head = driver.request("HEAD", url)
    assert (head.status_code, head.content, head.headers["content-length"]) == (200, b"", "3")
    assert driver.request("GET", url, {"If-None-Match": head.headers["etag"]}).status_code == 304
    assert driver.request("GET", new_url(cluster.gateways[1])).status_code == 404


def test_every_form_of_a_proof_is_verified(cluster, connect):
    driver, url = connect(cluster.service()), new_url(cluster.gateways[0])
    for form in "inline", "link", "certificate":
        response = driver.request("GET", url, {"Prefer": f"proof={form}"})
        assert driver.exchange_of(response).verdict.signers >= 3


def test_a_key_is_the_same_with_and_without_quotes(cluster, connect):
    driver, url, key = connect(cluster.service()), new_url(cluster.gateways[0]), uuid.uuid4().hex
    for form in key, f'"{key}"':
        assert driver.request("PUT", url, {"Idempotency-Key": form}, b"tea").status_code == 201


def test_a_gateway_cannot_alter_a_signed_request(cluster, connect, mock):
    def alter(request):
        request.query = b"?altered"
        return forward(cluster.gateways[0], request)

    signer, byzantine = Signer.from_file(cluster.key), mock(alter).url
    url = new_url(byzantine)
    with pytest.raises(Refused) as caught:
        connect(cluster.service([byzantine], signer=signer)).request("PUT", url, body=b"tea")
    assert caught.value.status == 401
    driver = connect(cluster.service([byzantine, *cluster.gateways], signer=signer))
    assert driver.request("PUT", url, body=b"tea").status_code == 201


def test_the_manual_works(cluster):
    assert run_readme(cluster, has_layer2=False) == 5


def test_the_example_works_in_place_and_its_verifier_works_as_a_copy(cluster, tmp_path):
    def python(program, folder):
        # The import of the installed package fails, as it does for a user who did not install it.
        program = f"import sys; sys.modules['quorate_client'] = None\n{program}"
        command = [sys.executable, "-Bc", program]
        run = subprocess.run(command, cwd=folder, capture_output=True, check=False)
        assert run.returncode == 0, run.stderr.decode()

    python(f"""
import client, quorate_fetch, quorate_receipt, quorate_verify
policy = quorate_verify.Policy({cluster.policy.text!r})
verdict, response = client.fetch_verified({new_url(cluster.gateways[0])!r}, policy)
assert type(verdict) is quorate_verify.Verdict and response.status == 404
assert quorate_receipt.NotVerified is quorate_fetch.NotVerified is quorate_verify.NotVerified
assert quorate_fetch.timeout_until(float("inf"), 1 << 20) == 17
for name in '''Refused Exchange send fetch_verified fetch_final fetch_forced prepare fail_over check
    with_other_key_form ask is_refusal refusal has_receipt is_from_front_end is_temporary relevance
    pause_after MAX_TIME_S ATTEMPT_S PAUSE_S NOT_LEADING NOT_FINAL NO_RESPONSE'''.split():
    getattr(quorate_fetch, name)
""", EXAMPLE)
    shutil.copy(EXAMPLE / "quorate_verify.py", tmp_path)
    shutil.copytree(CHECKOUT / "crates/proof/testdata/example", tmp_path, dirs_exist_ok=True)
    python("""
from quorate_verify import *
request = parse_request(open("request.http", "rb").read())
response = parse_response(open("response.http", "rb").read(), request.method)
assert verify(Policy(open("policy.txt", "rb").read()), request, response).verified
""", tmp_path)


def test_a_byzantine_gateway_is_detected_and_passed_over(cluster, connect):
    target, byzantine = ["r2", "--url", cluster.ready["operations"][0]], cluster.gateways[2]
    cluster.quorate("fault", "set", *target, "--corrupt-responses")
    try:
        with pytest.raises(NotVerified):
            connect(cluster.service([byzantine])).request("GET", new_url(byzantine))
        driver = connect(cluster.service())
        response = driver.request("PUT", new_url(byzantine), body=b"tea")
        assert response.status_code == 201
        assert driver.exchange_of(response).servers[0] != byzantine
    finally:
        cluster.quorate("fault", "clear", *target)


@pytest.fixture(scope="module")
def killed(cluster):
    os.kill(cluster.ready["replicas"][3]["pid"], signal.SIGKILL)
    return cluster.gateways[3]


def test_a_killed_gateway_is_passed_over(cluster, killed, connect):
    assert connect(cluster.service()).request("PUT", new_url(killed), body=b"a").status_code == 201
