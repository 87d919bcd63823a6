"""Tests bound headers, certificates, saved files, and the parsers' behaviour on arbitrary input."""

import base64
import random
import re

import pytest
from urllib3.util import parse_url

from cluster import CHECKOUT
from mocks import header, without
from quorate_client import NotVerified, Policy, QuorateError, Request, Service, Signer, verify
from quorate_client.answer import refusal_in
from quorate_client.receipt import verify_receipt
from quorate_client.request import origin_of, with_other_key_form
from quorate_client.requests import wire_target
from quorate_client.verifier import NEVER_PASSES, parse_request, parse_response, sha256, wrapped
from quorum import POLICY, TEXT, WITNESSES, binding, line, new_key, prove, public, refuse


def get(*fields):
    return Request(b"GET", b"/", b"?", list(fields))


def outcome(call, *arguments):
    try:
        call(*arguments)
    except QuorateError as error:
        return error.code
    return "ok"


@pytest.mark.parametrize(("sent", "code"), [
    ([(b"X-A", b" 1, 2 ")], "ok"),
    ([(b"x-a", b"1"), (b"X-A", b""), (b"x-a", b"2")], "ok"),
    ([], "ok"),
    ([(b"x-a", b"1")], "field-unbound"),
    ([(b"x-b", b"")], "field-unbound"),
    ([(b"x-b", b"1"), (b"connection", b"close, X-B")], "ok"),
    ([(b"x_b", b"1"), (b"1b", b"1"), (b"x-b", b"\xe9"), (b"prefer", b"a"), (b"via", b"a")], "ok"),
])
def test_a_header_that_passes_must_be_bound(sent, code):
    assert outcome(verify, POLICY, get(*sent), prove(get((b"x-a", b"1, 2")))) == code


def test_a_list_of_digests_that_the_proof_does_not_cover_binds_nothing():
    request = get((b"x-a", b"1"))
    response = prove(request, fields=[(b"bound-request-fields", binding(request))], bind=False)
    assert outcome(verify, POLICY, request, response) == "field-unbound"


@pytest.mark.parametrize("rules", [b"", b"# quorate-rules/3\n", b"# quorate-rules/2\n" * 2])
def test_only_rules_2_bind_headers(rules):
    policy = Policy(TEXT.replace(b"# quorate-rules/2\n", rules))
    assert verify(policy, get((b"x-a", b"1")), prove(get())).verified


def test_the_headers_that_never_pass_are_those_of_the_rust_verifier():
    source = (CHECKOUT / "crates/proof/src/passing.rs").read_bytes()
    lists = source[source.index(b"fn is_hop_by_hop") : source.index(b"fn response_field_passes")]
    names = re.findall(rb'"([a-z0-9-]+)"', lists)
    assert len(names) > 35
    assert [name for name in names if not NEVER_PASSES.fullmatch(name)] == []


def test_a_repeated_content_range_has_the_code_of_the_rust_verifier():
    request = get((b"content-range", b"a"), (b"content-range", b"b"))
    assert outcome(verify, POLICY, request, prove(get())) == "field-repeated"


@pytest.mark.parametrize(("bitmap", "signers", "code"), [
    (b"\x01\x0d", [0, 2, 3], "ok"),
    (b"\x01\x03", [0, 1], "quorum-missing"),
    (b"\x00", [], "quorum-missing"),
    (b"", [], "signature-wrong"),
    (b"\x01\x07", [0, 2, 1], "signature-wrong"),
    (b"\x01\x07", [0, 1], "signature-wrong"),
    (b"\x01\x07", [0, 1, 2, 3], "signature-wrong"),
    (b"\x02\x07\x00", [0, 1, 2], "signature-wrong"),
    (b"\x01\x17", [0, 1, 2, 3], "signature-wrong"),
])
def test_a_certificate_counts_like_its_cosignatures(bitmap, signers, code):
    def response(key_id):
        def cosign(signatures):
            data = key_id + bytes(8) + bitmap + b"".join(signatures[it] for it in signers)
            return line(b"quorate-certificate/1", data)

        return prove(get(), cosign=cosign)

    own_id = sha256(b"".join(map(public, WITNESSES)))[:4]
    assert outcome(verify, POLICY, get(), response(own_id)) == code
    assert outcome(verify, POLICY, get(), response(b"else")) == "quorum-missing"


@pytest.mark.parametrize("encoding", ["utf-8", "utf-16-le", "utf-16-be"])
def test_a_policy_that_an_editor_saved_is_the_same_policy(encoding, tmp_path):
    for ending in "\n", "\r\n", "\r\r\n", "\r":
        saved = ("\ufeff" + TEXT.decode().replace("\n", ending)).encode(encoding)
        (tmp_path / "policy.txt").write_bytes(saved)
        assert Service(tmp_path / "policy.txt", "http://a").policy.text == TEXT
        with pytest.raises(NotVerified, match="byte-order mark"):
            Policy(saved)


def test_an_unreadable_policy_names_the_cause(tmp_path):
    assert Policy.from_saved(TEXT.rstrip()).text == TEXT
    for saved in TEXT.decode().encode("utf-16-le"), b"# \xe9\n" + TEXT, b"\xff\xfea":
        with pytest.raises(NotVerified, match="save it as UTF-8"):
            Policy.from_saved(saved)
    assert outcome(Service, tmp_path / "absent", "http://a") == "policy-file"


def test_a_key_file_is_checked_as_the_command_checks_it(tmp_path):
    key, path = new_key(7), tmp_path / "me.key"
    assert outcome(Signer.from_file, path) == "key-missing"
    own, secret = public(key).hex(), key.private_bytes_raw().hex()
    text = f"quorate-key/1\nrole client\npublic {own}\nsecret {secret}\n"
    for saved, mode, code in [
        (text, 0o644, "key-mode"),
        (text.replace("client", "vote"), 0o600, "key-mismatch"),
        (text.replace(own, "0" * 64), 0o600, "key-mismatch"),
        (text + "more\n", 0o600, "key-malformed"),
        ("\ufeff" + text.replace("\n", "\r\n").replace(own, own.upper()), 0o400, "ok"),
    ]:
        path.write_bytes(saved.encode())
        path.chmod(mode)
        assert outcome(Signer.from_file, path) == code
    assert secret not in repr(Signer.from_file(path))


def mutate(rng, data):
    for _ in range(rng.randint(1, 3)):
        start = rng.randrange(len(data))
        inserted = bytes(rng.choices(b"\0\t\n\r #:=,()[{\"019Aa+/\x80\xff", k=rng.randrange(3)))
        data = data[:start] + inserted + data[start + rng.choice([0, 1, 1, 30]) :] or b" "
    return data


@pytest.mark.parametrize(("folder", "name"), [
    ("example", b"quorate-proof"), ("layer2", b"quorate-final"), ("layer2", b"quorate-soft"),
])
def test_a_mutated_proof_or_receipt_verifies_the_same_exchange_or_raises_not_verified(folder, name):
    files, rng = CHECKOUT / "crates/proof/testdata" / folder, random.Random(1)
    policy = Policy((files / "policy.txt").read_bytes())
    request = parse_request((files / "request.http").read_bytes())
    response = parse_response((files / "response.http").read_bytes(), request.method)
    value, verifier = header(response, name), verify if folder == "example" else verify_receipt
    if name == b"quorate-soft":
        without(response, b"quorate-final")
    expected, codes = verifier(policy, request, response), set()
    for _ in range(1000):
        without(response, name)
        inner = None if name == b"quorate-soft" else base64.b64decode(value[1:-1])
        response.fields.append((name, wrapped(mutate(rng, inner)) if inner else mutate(rng, value)))
        try:
            verdict = verifier(policy, request, response)
        except NotVerified as error:
            codes.add(error.code)
        else:
            assert (verdict.place, verdict.time) == (expected.place, expected.time)
    assert len(codes) > 2


def test_other_parsers_raise_only_errors_with_a_code():
    rng, codes = random.Random(2), set()
    for _ in range(500):
        codes.add(outcome(Policy.from_saved, mutate(rng, TEXT)))
        codes.add(outcome(Policy.from_saved, mutate(rng, TEXT.decode().encode("utf-16"))))
        codes.add(outcome(origin_of, mutate(rng, b"http://[::1]:7400/a").decode("latin-1")))
        refused = refuse(503, "busy")
        refused.body = mutate(rng, refused.body)
        assert str(refusal_in(refused)).isprintable()
    assert {"ok", "file-encoding", "policy-malformed", "url-authority"} <= codes


def test_urllib3_leaves_an_encoded_target_unchanged():
    rng = random.Random(3)
    for _ in range(2000):
        target = wire_target("/" + "".join(rng.choices("aF2%/?[]|{ é+~^`\\'", k=8))).decode()
        assert parse_url(f"http://a{target}").request_uri == target


def test_the_other_form_of_a_keys_other_form_is_the_key():
    rng = random.Random(4)
    for _ in range(1000):
        request = get((b"idempotency-key", bytes(rng.choices(b'a-"\\,', k=rng.randrange(6)))))
        assert with_other_key_form(with_other_key_form(request)) == request
