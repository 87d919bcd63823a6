"""Tests every driver against `quorate dev --layer2`."""

from __future__ import annotations

import os
import signal
import subprocess
import sys
import unittest
import uuid
from collections.abc import Callable
from typing import Any

from cluster import EXAMPLE, Cluster, run_readme
from drivers import DRIVERS
from mocks import Change, Mock, forge, relay, without
from quorate_client import NotVerified, Refused, Response, Signer, verify_receipt
from quorate_client.fetch import fetch_final, fetch_forced, fetch_verified, send
from quorate_client.verifier import byte_sequence

LONG = {"max_time": 120}
RECEIPT = "/.well-known/quorate/receipt/"


class Layer2(unittest.TestCase):
    """The tests share one cluster. They run in the order of their names, so the kill comes last."""

    @classmethod
    def setUpClass(cls) -> None:
        cls.cluster = Cluster("--layer2")
        cls.addClassCleanup(cls.cluster.stop)
        cls.ready, cls.policy = cls.cluster.ready, cls.cluster.policy
        leader, standby = (it["gateway"] for it in cls.cluster.wait_for_pair())
        fetch_verified(f"{leader}/kv/a", cls.policy, "PUT", body=b"tea", also=[standby], **LONG)

    def setUp(self) -> None:
        """Finds the leader, because the roles can change on a busy machine."""
        leader, standby = self.cluster.wait_for_pair()
        self.leader, self.standby, self.pid = leader["gateway"], standby["gateway"], leader["pid"]
        self.url = f"{self.leader}/kv/a"

    def mock(self, target: str, change: Change, keys: list[str] | None = None) -> str:
        mock = Mock(relay(target, change), keys)
        self.addCleanup(mock.stop)
        return mock.url

    def assert_fails(self, code: str, call: Callable[..., Any], *given: Any, **more: Any) -> None:
        with self.assertRaises((NotVerified, Refused)) as caught:
            call(*given, **more)
        self.assertEqual(caught.exception.code, code)

    def test_a_final_receipt_must_not_be_from_before_the_floor(self) -> None:
        late = {"read": "after=1000000", **LONG}
        self.assert_fails("index-differs", fetch_verified, self.url, self.policy, **late)
        promised = send(self.url, self.policy, **late)
        self.assert_fails("index-differs", fetch_final, promised, self.policy, **LONG)
        final = fetch_final(send(self.url, self.policy, read="after=1", **LONG), self.policy, 120)
        request, response = final.request, final.response
        request.fields.append((b"Quorate-Read", b"after=1000000"))
        self.assert_fails("index-differs", verify_receipt, self.policy, request, response)

    def test_a_forced_request_is_proven_and_its_response_is_fetched(self) -> None:
        queued = send(f"{self.ready['gateways'][1]}/kv/a", self.policy, **LONG)
        self.assertEqual((queued.response.status, queued.verdict.verified), (202, True))
        answer = fetch_forced(queued, self.policy, **LONG)
        self.assertEqual((answer.response.body, answer.verdict.verified), (b"tea", True))
        self.assertIsNone(answer.forced)

    def test_a_forged_response_is_rejected_and_the_next_server_gets_the_same_key(self) -> None:
        keys: list[str] = []
        url = f"{self.mock(self.leader, forge, keys)}/kv/a"
        standby = self.mock(self.standby, lambda *_: None, keys)
        self.assert_fails("receipt-signature", send, url, self.policy, also=[standby], **LONG)
        self.assertEqual(keys, [keys[0]] * 2)
        self.assert_fails("receipt-other", fetch_verified, url, self.policy, **LONG)
        self.assertEqual(send(url, self.policy, also=[self.leader], **LONG).response.body, b"tea")

    def test_a_pending_or_lost_receipt_is_not_a_proof(self) -> None:
        for status, code, limit in (202, "layer2-not-final", 10), (500, "answer-unexpected", 120):

            def stall(path: str, response: Response, status: int = status) -> None:
                response.status = status if path.startswith(RECEIPT) else response.status

            promised = send(f"{self.mock(self.leader, stall)}/kv/a", self.policy, **LONG)
            self.assert_fails(code, fetch_final, promised, self.policy, max_time=limit)
        promised = send(self.url, self.policy, **LONG)
        promised.verdict.receipt = "0" * 32
        self.assert_fails("not-found", fetch_final, promised, self.policy)

    def test_a_promise_comes_first_and_its_proof_later(self) -> None:
        promised = send(f"{self.standby}/kv/a", self.policy, also=[self.leader], **LONG)
        verdict = promised.verdict
        self.assertEqual((verdict.verified, verdict.synced), (False, True))
        self.assertGreater(verdict.final_by, verdict.time)
        final = fetch_final(promised, self.policy, **LONG)
        self.assertEqual((final.verdict.verified, final.verdict.place), (True, verdict.place))
        self.assertEqual(send(f"{self.leader}/kv/none", self.policy, **LONG).response.status, 404)

    def test_a_retry_gets_the_first_response_unless_it_is_too_old(self) -> None:
        key = uuid.uuid4().hex.encode()
        first = send(self.url, self.policy, fields=[(b"Idempotency-Key", key)], **LONG)
        quoted = [(b"Idempotency-Key", b'"%s"' % key)]
        for wait in "soft", "final":
            again = send(self.url, self.policy, fields=quoted, max_age=600, wait=wait, **LONG)
            self.assertEqual(again.verdict.place, first.verdict.place)
            stale = {"fields": quoted, "max_age": -60, "wait": wait}
            self.assert_fails("too-old", send, self.url, self.policy, **stale, **LONG)

    def test_a_soft_receipt_never_passes_for_a_final_one(self) -> None:
        url = self.mock(self.leader, lambda _, it: without(it, b"quorate-final")) + "/kv/a"
        self.assert_fails("layer2-not-final", fetch_verified, url, self.policy, **LONG)
        prefer = [(b"prefer", b"return=minimal")]
        self.assertTrue(fetch_verified(self.url, self.policy, fields=prefer, **LONG)[0].verified)

    def test_a_swapped_final_receipt_is_rejected(self) -> None:
        other = fetch_final(send(self.url, self.policy, **LONG), self.policy, **LONG)
        text = dict(other.response.fields)[b"quorate-final"]

        def swap(path: str, response: Response) -> None:
            if path.startswith(RECEIPT):
                response.status, response.body = 200, byte_sequence(text)

        promised = send(f"{self.mock(self.leader, swap)}/kv/a", self.policy, **LONG)
        self.assert_fails("receipt-other", fetch_final, promised, self.policy, **LONG)
        promised.servers.append(self.leader)
        self.assertTrue(fetch_final(promised, self.policy, **LONG).verdict.verified)

    def test_each_library_marks_a_promise_and_settles_it(self) -> None:
        for kind in DRIVERS:
            with kind(self.cluster.service([self.standby, self.leader])) as driver:
                promised = driver.request("GET", f"{self.standby}/kv/a", {"X-Bound": "1"})
                self.assertEqual(promised.headers["quorate-verdict"], "soft")
                final = driver.settle(promised)
                self.assertEqual(final.headers["quorate-verdict"], "verified")
                self.assertEqual(final.text, "tea")
                self.assertNotIn("quorate-soft", final.headers)

    def test_each_library_signs_and_waits_for_the_final_receipt(self) -> None:
        signer = Signer.from_file(self.cluster.key)
        service = self.cluster.service([self.leader, self.standby], wait="final", signer=signer)
        for kind in DRIVERS:
            with kind(service) as driver:
                response = driver.request("GET", self.url)
                verdict = driver.exchange_of(response).verdict
                self.assertEqual((verdict.verified, response.text), (True, "tea"))

    def test_each_library_settles_a_signed_forced_request(self) -> None:
        gateway, signer = self.ready["gateways"][0], Signer.from_file(self.cluster.key)
        for kind in DRIVERS:
            with kind(self.cluster.service([gateway], signer=signer)) as driver:
                queued = driver.request("GET", f"{gateway}/kv/a")
                self.assertEqual((queued.status_code, driver.settle(queued).text), (202, "tea"))

    def test_a_watcher_polls_for_final_receipts(self) -> None:
        states = self.cluster.service([self.standby, self.leader]).watch("/kv/watched", timeout=1)
        self.assertEqual(next(states).status, 404)
        send(f"{self.leader}/kv/watched", self.policy, "PUT", body=b"tea", **LONG)
        response = next(states)
        self.assertEqual(response.body, b"tea")
        self.assertIn(b"quorate-final", [name.lower() for name, _ in response.fields])

    def test_the_manual_works_with_layer_2(self) -> None:
        self.assertEqual(run_readme(self.cluster, has_layer2=True), 1)

    def test_the_command_prints_the_verdicts_of_quorate_curl(self) -> None:
        client = EXAMPLE / "client.py"
        command = [sys.executable, client, "--policy", self.ready["policy"], "--also", self.leader]
        for options, start in ([], b"soft: sequencer s"), (["--wait", "final"], b"verified: "):
            arguments = [*command, *options, f"{self.standby}/kv/a"]
            run = subprocess.run(arguments, capture_output=True, check=True)
            self.assertEqual((run.stdout, run.stderr[: len(start)]), (b"tea", start))

    def test_when_the_leader_is_killed_its_promise_holds_and_the_standby_answers(self) -> None:
        options = {"also": [self.standby, self.leader], **LONG}
        before = send(self.url, self.policy, "PUT", body=b"milk", **options)
        while before.verdict.standby is None or before.servers[0] != self.url:
            self.setUp()
            before = send(self.url, self.policy, "PUT", body=b"milk", **options)
        os.kill(self.pid, signal.SIGKILL)
        after = send(self.url, self.policy, **options)
        self.assertEqual(after.response.body, b"milk")
        self.assertRegex(str(after.verdict), f"^soft: sequencer {before.verdict.standby} alone, ")
        for promised in before, after:
            self.assertTrue(fetch_final(promised, self.policy, **LONG).verdict.verified)
