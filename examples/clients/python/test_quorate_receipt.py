"""python3 -m unittest discover examples/clients/python"""

import base64
import pathlib
import re
import unittest

from quorate_receipt import verify_receipt
from quorate_verify import NotVerified, parse_request, parse_response

EXAMPLE = pathlib.Path(__file__).parents[3] / "crates/proof/testdata/layer2"
POLICY, REQUEST, RESPONSE = (
    (EXAMPLE / name).read_bytes() for name in ("policy.txt", "request.http", "response.http")
)
FINAL = re.search(rb"quorate-final: [^\r]*\r\n", RESPONSE)[0]
SOFT = re.search(rb"quorate-soft: [^\r]*\r\n", RESPONSE)[0]


def verdict_of(policy=POLICY, request=REQUEST, response=RESPONSE):
    """Returns the verdict as one line, or the error code."""
    try:
        sent = parse_request(request)
        return str(verify_receipt(policy, sent, parse_response(response, sent.method)))
    except NotVerified as error:
        return error.code


def mutants(text: bytes) -> list[bytes]:
    """Returns two mutants per word: one with its first character changed, and one without it."""
    return [
        text[: word.start()] + changed + text[word.end() :]
        for word in re.finditer(rb"[\w+/]+", text)
        for changed in ((b"2" if word[0][:1] == b"1" else b"1") + word[0][1:], b"")
    ]


class Receipts(unittest.TestCase):
    def test_a_final_receipt_is_verified_by_a_quorum(self):
        pattern = r"^verified: [34] of 4 replicas, entry \d+ \(development keys\)$"
        self.assertRegex(verdict_of(), pattern)

    def test_a_soft_receipt_is_a_sequencers_promise(self):
        verdict = verdict_of(response=RESPONSE.replace(FINAL, b""))
        self.assertRegex(verdict, r"^soft: sequencer s0, final by \d\d:\d\d:\d\d UTC, receipt ")

    def test_a_changed_receipt_is_refused(self):
        soft = RESPONSE.replace(FINAL, b"")
        for response, header, start in (RESPONSE, FINAL, 16), (soft, SOFT, SOFT.index(b"place=")):
            first = response.index(header)
            for offset in range(first + start, first + len(header) - 2, 5):
                changed = response[:offset] + bytes([response[offset] ^ 1]) + response[offset + 1 :]
                verdict = verdict_of(response=changed)
                self.assertFalse(verdict.startswith(("verified", "soft")), (offset, verdict))

    def test_every_part_of_both_receipts_is_checked(self) -> None:
        params = SOFT[SOFT.index(b"place=") :]
        for changed in mutants(params):
            verdict = verdict_of(response=RESPONSE.replace(FINAL, b"").replace(params, changed))
            self.assertFalse(verdict.startswith(("verified", "soft")), changed)
        encoded = FINAL.split(b":")[2]
        # The head's signatures are the same as in any proof, and have their own tests.
        text, gap, signatures = base64.b64decode(encoded).rpartition(b"\n\n")
        for changed in mutants(text):
            whole = base64.b64encode(changed + gap + signatures)
            verdict = verdict_of(response=RESPONSE.replace(encoded, whole))
            self.assertFalse(verdict.startswith(("verified", "soft")), changed)

    def test_a_receipt_is_valid_only_for_one_exchange_and_one_chain(self):
        other = REQUEST.replace(b"/kv/", b"/kv/x", 1)
        self.assertEqual(verdict_of(request=other), "receipt-other")
        plain = re.sub(rb"# quorate-layer2/[^\n]*\n", b"", POLICY)
        self.assertEqual(verdict_of(policy=plain), "receipt-no-layer")


if __name__ == "__main__":
    unittest.main()
