"""Tests every driver against two groups, whose tenant is a header."""

import os
import pathlib
import shlex
import sys
import uuid

import pytest

from cluster import Cluster
from group_vectors import tenant_in
from quorate_client import Refused, Signer


@pytest.fixture(scope="module")
def cluster():
    started = Cluster(
        "--groups", "2", "--by", "header:x-shop",
        "--files", pathlib.Path(__file__).with_name("program"),
        "--run", f"exec {shlex.quote(os.path.realpath(sys.executable))} counter.py",
    )
    yield started
    started.stop()


@pytest.mark.parametrize("is_signed", [False, True])
def test_one_gateway_reaches_each_tenants_group(cluster, connect, is_signed):
    signer = Signer.from_file(cluster.key) if is_signed else None
    driver = connect(cluster.service(cluster.gateways[:1], signer=signer))
    url = f"{cluster.gateways[0]}/{uuid.uuid4()}"
    for group in "g0", "g1":
        headers = {"X-Shop": tenant_in(group), "X-Colour": "red", "Prefer": "return=minimal"}
        response = driver.request("POST", url, headers, b"tea")
        assert (response.text, response.headers["X-Colour"]) == ("1", "red")
        assert driver.exchange_of(response).verdict.origin.endswith(f"/{group}".encode())
    for headers, code in ({}, "tenant-missing"), ({"X-Shop": "a.json"}, "tenant-ambiguous"):
        with pytest.raises(Refused) as raised:
            driver.request("POST", url, headers)
        assert (raised.value.status, raised.value.code) == (400, code)
