"""Tests both receipts of layer 2 against a saved exchange."""

import base64
import re
import unittest

from cluster import CHECKOUT
from quorate_client.receipt import BATCH, executed_batch, verify_receipt
from quorate_client.verifier import NotVerified, Policy, digest, parse_request, parse_response
from quorum import new_key, public

EXAMPLE = CHECKOUT / "crates/proof/testdata/layer2"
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

    def test_a_receipt_binds_the_other_request_headers(self):
        policy = b"# quorate-rules/2\n" + POLICY.replace(b"# quorate-rules/2\n", b"")
        request = REQUEST.replace(b"Host:", b"x-dropped: 1\r\nHost:")
        for response in RESPONSE, RESPONSE.replace(FINAL, b""):
            self.assertEqual(verdict_of(policy, request, response), "field-unbound")

    def test_a_policy_has_two_to_eight_sequencers(self):
        plain = re.sub(rb"# quorate-layer2/[^\n]*\n", b"", POLICY)
        keys = [base64.b64encode(public(new_key(number))) for number in range(9)]
        lines = [b"# quorate-layer2/1 s%d %s\n" % it for it in enumerate(keys)]
        for count, start in (1, "policy-layer2"), (2, "veri"), (8, "veri"), (9, "policy-layer2"):
            self.assertRegex(verdict_of(plain + b"".join(lines[:count])), f"^{start}")

    def test_a_soft_receipt_must_be_canonical(self):
        soft = RESPONSE.replace(FINAL, b"")
        for old, new in (b"path=(", b"path=( "), (b"by=s0", b"by=S0"), (b"with=s1", b"with=\xff"):
            self.assertIn(old, soft)
            self.assertEqual(verdict_of(response=soft.replace(old, new)), "receipt-malformed", new)

    def test_a_final_receipt_fails_with_the_codes_of_the_rust_verifier(self):
        encoded = FINAL.split(b":")[2]
        for old, new, code in [
            (b"\nplace ", b"\nplace 9", "receipt-other"),
            (b"@method", b"@method\xff", "receipt-malformed"),
        ]:
            text = base64.b64encode(base64.b64decode(encoded).replace(old, new, 1))
            self.assertEqual(verdict_of(response=RESPONSE.replace(encoded, text)), code)

    def test_a_batch_has_canonical_numbers_and_a_root(self):
        policy, root = Policy(POLICY), base64.b64encode(bytes(32))

        def parse(values):
            answer = b"quorate-batch/1\nresult executed\nfirst %s\ncount %s\noutcomes %s\n" % values
            lines = [b'"@method";req: POST', b'"@authority";req: ' + policy.authority]
            lines += [b'"@path";req: ' + BATCH, b'"@status": 200']
            lines += [b'"content-digest": ' + digest(answer)]
            return executed_batch(policy, b"\n".join(lines), answer)

        self.assertEqual(parse((b"1", b"2", root)), (1, 2, bytes(32)))
        for values in (b"01", b"2", root), (b"1", b"9" * 20, root), (b"1", b"2", b"!"):
            self.assertRaises(NotVerified, parse, values)
