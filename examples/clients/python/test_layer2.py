"""QUORATE=target/debug/quorate python3 -m unittest discover examples/clients/python

Tests the client against `quorate dev --layer2`, on the 400 ports from $QUORATE_PORT or 7600.
"""

from __future__ import annotations

import http.client
import http.server
import json
import os
import pathlib
import signal
import subprocess
import sys
import tempfile
import threading
import time
import unittest
import urllib.request
import uuid
from collections.abc import Callable
from typing import Any

from quorate_fetch import Refused, fetch_final, fetch_forced, fetch_verified, send
from quorate_verify import NotVerified, Policy, Response, byte_sequence, digest

BINARY = os.environ.get("QUORATE")
LONG = {"max_time": 120}
RECEIPT = "/.well-known/quorate/receipt/"
Change = Callable[[str, Response], None]


def without(response: Response, name: bytes) -> None:
    response.fields = [header for header in response.fields if header[0].lower() != name]


def forge(_: str, response: Response) -> None:
    without(response, b"content-digest")
    response.body = b"rum"
    response.fields.append((b"content-digest", digest(b"rum")))


def relay_to(target: str, change: Change, keys: list[str]) -> http.server.HTTPServer:
    """Returns a mock that forwards each GET to a sequencer, and changes the response."""

    class Handler(http.server.BaseHTTPRequestHandler):
        def do_GET(self) -> None:
            keys.append(self.headers.get("idempotency-key", ""))
            headers = {name: value for name, value in self.headers.items() if name != "Host"}
            connection = http.client.HTTPConnection(target.removeprefix("http://"))
            connection.request("GET", self.path, headers=headers)
            received = connection.getresponse()
            fields = [(name.encode(), value.encode()) for name, value in received.getheaders()]
            response = Response(received.status, fields, received.read())
            connection.close()
            change(self.path, response)
            without(response, b"content-length")
            self.send_response_only(response.status)
            for name, value in response.fields:
                self.send_header(name.decode(), value.decode())
            self.end_headers()
            self.wfile.write(response.body)

    return http.server.HTTPServer(("127.0.0.1", 0), Handler)


@unittest.skipUnless(BINARY, "$QUORATE does not name the binary")
class Layer2(unittest.TestCase):
    """The tests share one cluster. They run in the order of their names, so the kill comes last."""

    @classmethod
    def setUpClass(cls) -> None:
        folder = tempfile.TemporaryDirectory()
        cls.addClassCleanup(folder.cleanup)
        port = os.environ.get("QUORATE_PORT", "7600")
        options = ["--layer2", "--no-restart", "--port", port, "--dir", f"{folder.name}/cluster"]
        environment = {**os.environ, "XDG_CONFIG_HOME": folder.name}
        dev = subprocess.Popen(
            [BINARY, "--output", "json", "dev", *options], stdout=subprocess.PIPE, env=environment
        )
        cls.addClassCleanup(dev.communicate)
        cls.addClassCleanup(dev.terminate)
        cls.ready = json.loads(dev.stdout.readline())
        cls.policy = Policy(pathlib.Path(cls.ready["policy"]).read_bytes())
        leader, standby = cls.wait_for_pair()
        cls.leader, cls.standby, cls.pid = leader["gateway"], standby["gateway"], leader["pid"]
        cls.url = f"{cls.leader}/kv/a"
        fetch_verified(cls.url, cls.policy, "PUT", body=b"tea", **LONG)

    @classmethod
    def wait_for_pair(cls) -> list[dict[str, Any]]:
        sequencers, deadline = cls.ready["sequencers"], time.monotonic() + 120
        while time.monotonic() < deadline:
            for order in sequencers, sequencers[::-1]:
                url = f"{order[0]['gateway']}/.well-known/quorate/status"
                with urllib.request.urlopen(url) as page:
                    status = json.load(page)
                if status["role"] == "leading" and status["paired"]:
                    return order
            time.sleep(0.05)
        raise TimeoutError("the sequencers did not pair")

    def mock(self, target: str, change: Change, keys: list[str] | None = None) -> str:
        server = relay_to(target, change, [] if keys is None else keys)
        threading.Thread(target=server.serve_forever, args=[0.01], daemon=True).start()
        self.addCleanup(server.server_close)
        self.addCleanup(server.shutdown)
        return f"http://127.0.0.1:{server.server_port}"

    def assert_fails(self, code: str, call: Callable[..., Any], *given: Any, **more: Any) -> None:
        with self.assertRaises((NotVerified, Refused)) as caught:
            call(*given, **more)
        self.assertEqual(caught.exception.code, code)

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
        self.assertEqual(send(url, self.policy, also=[self.leader]).response.body, b"tea")

    def test_a_pending_or_lost_receipt_is_not_a_proof(self) -> None:
        for status, code in (202, "layer2-not-final"), (500, "answer-unexpected"):

            def stall(path: str, response: Response, status: int = status) -> None:
                response.status = status if path.startswith(RECEIPT) else response.status

            promised = send(f"{self.mock(self.leader, stall)}/kv/a", self.policy)
            self.assert_fails(code, fetch_final, promised, self.policy, max_time=2)
        promised = send(self.url, self.policy)
        promised.verdict.receipt = "0" * 32
        self.assert_fails("not-found", fetch_final, promised, self.policy)

    def test_a_promise_comes_first_and_its_proof_later(self) -> None:
        promised = send(f"{self.standby}/kv/a", self.policy, also=[self.leader], **LONG)
        verdict = promised.verdict
        self.assertEqual((verdict.verified, verdict.synced), (False, True))
        self.assertGreater(verdict.final_by, verdict.time)
        final = fetch_final(promised, self.policy, **LONG)
        self.assertEqual((final.verdict.verified, final.verdict.place), (True, verdict.place))
        self.assertEqual(send(f"{self.leader}/kv/none", self.policy).response.status, 404)

    def test_a_retry_gets_the_first_response_unless_it_is_too_old(self) -> None:
        key = uuid.uuid4().hex.encode()
        first = send(self.url, self.policy, fields=[(b"Idempotency-Key", key)])
        quoted = [(b"Idempotency-Key", b'"%s"' % key)]
        for wait in "soft", "final":
            again = send(self.url, self.policy, fields=quoted, max_age=600, wait=wait, **LONG)
            self.assertEqual(again.verdict.place, first.verdict.place)
            stale = {"fields": quoted, "max_age": -60, "wait": wait}
            self.assert_fails("too-old", send, self.url, self.policy, **stale)

    def test_a_soft_receipt_never_passes_for_a_final_one(self) -> None:
        url = self.mock(self.leader, lambda _, it: without(it, b"quorate-final")) + "/kv/a"
        self.assert_fails("layer2-not-final", fetch_verified, url, self.policy, **LONG)
        prefer = [(b"prefer", b"return=minimal")]
        self.assertTrue(fetch_verified(self.url, self.policy, fields=prefer)[0].verified)

    def test_a_swapped_final_receipt_is_rejected(self) -> None:
        other = fetch_final(send(self.url, self.policy), self.policy, **LONG)
        text = dict(other.response.fields)[b"quorate-final"]

        def swap(path: str, response: Response) -> None:
            if path.startswith(RECEIPT):
                response.status, response.body = 200, byte_sequence(text)

        promised = send(f"{self.mock(self.leader, swap)}/kv/a", self.policy)
        self.assert_fails("receipt-other", fetch_final, promised, self.policy)
        promised.servers.append(self.leader)
        self.assertTrue(fetch_final(promised, self.policy, **LONG).verdict.verified)

    def test_the_command_prints_the_verdicts_of_quorate_curl(self) -> None:
        client = pathlib.Path(__file__).with_name("client.py")
        command = [sys.executable, client, "--policy", self.ready["policy"], "--also", self.leader]
        for options, start in ([], b"soft: sequencer s"), (["--wait", "final"], b"verified: "):
            arguments = [*command, *options, f"{self.standby}/kv/a"]
            run = subprocess.run(arguments, capture_output=True, check=True)
            self.assertEqual((run.stdout, run.stderr[: len(start)]), (b"tea", start))

    def test_when_the_leader_is_killed_its_promise_holds_and_the_standby_answers(self) -> None:
        options = {"also": [self.standby], **LONG}
        before = send(self.url, self.policy, "PUT", body=b"milk", **options)
        while before.verdict.standby is None:
            self.wait_for_pair()
            before = send(self.url, self.policy, "PUT", body=b"milk", **options)
        os.kill(self.pid, signal.SIGKILL)
        after = send(self.url, self.policy, **options)
        self.assertEqual(after.response.body, b"milk")
        self.assertRegex(str(after.verdict), f"^soft: sequencer {before.verdict.standby} alone, ")
        for promised in before, after:
            self.assertTrue(fetch_final(promised, self.policy, **LONG).verdict.verified)
