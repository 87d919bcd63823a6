"""Tests `watch` against the key-value store of `quorate dev`. The kill comes last."""

import os
import signal
import threading
import time
from concurrent import futures

import pytest

from cluster import TIMEOUT_S, Cluster
from mocks import header
from quorate_client.fetch import ask, fetch_verified
from quorate_client.request import page


@pytest.fixture(scope="module")
def cluster():
    started = Cluster()
    yield started
    started.stop()


def put(cluster, path, body):
    fetch_verified(cluster.gateways[1] + path, cluster.policy, "PUT", body=body, max_time=TIMEOUT_S)


def size_of(cluster):
    return int(ask(cluster.gateways[1], page("log/checkpoint")).body.split(b"\n")[1])


def test_idle_watchers_add_no_entry(cluster):
    put(cluster, "/kv/idle", b"a")
    watchers = [cluster.service().watch("/kv/idle", timeout=1) for _ in range(5)]
    assert [next(it).body for it in watchers] == [b"a"] * 5
    with futures.ThreadPoolExecutor(5) as pool:
        changes, growth = pool.map(next, watchers), []
        # A loaded cluster may order any read, so one quiet span is enough.
        while 0 not in growth and len(growth) < 10:
            size = size_of(cluster)
            time.sleep(2.5)
            growth.append(size_of(cluster) - size)
        put(cluster, "/kv/idle", b"b")
        assert [it.body for it in changes] == [b"b"] * 5
    assert 0 in growth


def test_a_watcher_yields_each_state_although_its_gateway_dies(cluster):
    states = cluster.service(cluster.gateways[::-1]).watch("/kv/tea", timeout=10)
    assert next(states).status == 404

    def change(body):
        if body == b"b":
            os.kill(cluster.ready["replicas"][3]["pid"], signal.SIGKILL)
        put(cluster, "/kv/tea", body)

    proofs = []
    for body in b"a", b"b", b"c", b"d":
        threading.Timer(0.3, change, [body]).start()
        response = next(states)
        assert response.body == body
        proofs.append(header(response, b"quorate-read-proof"))
    assert any(proofs)
