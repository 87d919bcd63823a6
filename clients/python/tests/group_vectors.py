"""Generates the vectors for sharded groups, which all verifiers share. In clients/python:

    PYTHONPATH=src python3 tests/group_vectors.py

The expected results are written down here, and no verifier computes them. Each invalid policy has
faults of only one code, so the order of a verifier's checks does not matter.
"""

import json

from cluster import CHECKOUT
from quorate_client import Request
from quorate_client.verifier import sha256
from quorum import line, new_key, prove, public, vkey

FILE = CHECKOUT / "crates/proof/testdata/groups/cases.json"
BASE = "shop.example/quorate/0123456789abcdef"
RULES = "# quorate-rules/2\n"
TENANT, SHARED = "# quorate-tenant/1 ", "# quorate-shared/1 "
BY_PATH, BY_HEADER = TENANT + "path /shops/{tenant}\n", TENANT + "header x-shop\n"
ROOT, STATIC = SHARED + "/\n", SHARED + "/static/*\n"
MALFORMED, ORIGIN, DIFFERS = "policy-malformed", "policy-origin", "origin-differs"


def group_of(tenant, bits=8):
    return "g" + f"{int.from_bytes(sha256(tenant), 'big'):0256b}"[:bits]


def tenant_in(group):
    names = (f"t{number}" for number in range(1 << 16))
    return next(it for it in names if group_of(it.encode(), len(group) - 1) == group)


def key_of(role):
    return new_key(int.from_bytes(role.encode(), "big"))


def part(group, comments=RULES + BY_PATH, model="bft", base=BASE, log=None, witness=None):
    """Returns the policy of a group with one replica."""
    origin = "/".join(filter(None, [base, model, group])).encode()
    log_key = vkey(origin, 1, public(key_of(log or f"{group} log")))[1].decode()
    witness_key = vkey(b"r0", 4, public(key_of(witness or f"{group} witness")))[1].decode()
    return f"{comments}log {log_key}\nwitness r0 {witness_key}\nquorum r0\n"


def bundle(names, comments=RULES + BY_PATH, model="bft", **replaced):
    def text(name):
        usual = part(name, RULES) if name == "order" else part(name, comments, model)
        return f"policy {name}\n{replaced.get(name, usual)}"

    return "quorate-groups/1\n" + "".join(map(text, names.split()))


def prove_in(group, request, model="bft", keys=None, **options):
    """Returns a response with the origin of `group`, and the signatures of the group `keys`."""
    log, witness = (key_of(f"{keys or group} {role}") for role in ("log", "witness"))
    prefix = vkey(b"r0", 4, public(witness))[0] + bytes(8)
    return prove(
        request, cosign=lambda signatures: line(b"r0", prefix + signatures[0]),
        origin=f"{BASE}/{model}/{group}".encode(), log=log, witnesses=[witness], **options,
    )


def get(path, headers=()):
    return Request(b"GET", path.encode(), b"?", [(n.encode(), v.encode()) for n, v in headers])


def tenants():
    def case(by, shared, path, headers, hashed):
        group = None if hashed is None else group_of(hashed)
        return {"by": by, "shared": shared, "path": path, "headers": headers, "group": group}

    shops = "path:/shops/{tenant}"
    for segment, hashed in [
        ("a", b"a"), ("a/b", b"a"), ("A", b"a"), ("%61", b"a"), ("%41", b"a"), ("%2561", b"%61"),
        ("7", b"7"), ("007", b"7"), ("%307", b"7"), ("70", b"70"), ("0A", b"a"), ("00", b""),
        ("a%2Fb", b"a/b"), ("a%2fb", b"a/b"), ("a+b", b"a+b"), ("%C3%84", b"\xc3\x84"),
        ("%ff%00", b"\xff\x00"), ("%", b"%"), ("a%6", b"a%6"), ("%Zz", b"%zz"), ("%+1", b"%+1"),
        ("%%61", b"%a"), ("a.json", b"a.json"), ("b/../a", b"b"), ("", None), ("/a", None),
    ]:
        yield case(shops, [], f"/shops/{segment}", [], hashed)
    for path, hashed in [
        ("/", b""), ("/static/", b""), ("/static/a/b", b""), ("/static", None), ("/login", None),
        ("/%73tatic/a", None), ("/Shops/a", None), ("/%73hops/a", None), ("/shops", None),
    ]:
        yield case(shops, ["/", "/static/*"], path, [], hashed)
    for path, hashed in ("/shops/a", b"a"), ("/shops/", b""), ("/login", b""):
        yield case(shops, ["/*"], path, [], hashed)
    for path, hashed in ("/a/b", b"a"), ("/", None):
        yield case("path:/{tenant}", [], path, [], hashed)
    for path, values, hashed in [
        ("/x", ["a"], b"a"), ("/x", [" \t0%41 "], b"a"), ("/x", ["a/b"], b"a/b"),
        ("/x", ["a, b"], b"a, b"), ("/x", [], None), ("/x", [" "], None), ("/", ["a"], b"a"),
        ("/", [], b""), ("/", [""], b""), ("/", ["a", "a"], None), ("/", ["", "a"], None),
    ]:
        yield case("header:x-shop", ["/"], path, [["x-shop", it] for it in values], hashed)
    yield case("header:x-shop", [], "/", [["X-Shop", "a"], ["x-shops", "b"]], b"a")


def valid_policies():
    shop = RULES + BY_PATH + ROOT + STATIC
    return {
        "two groups": bundle("g0 g1", shop),
        "uneven groups": bundle("g0 g10 g11"),
        "by header": bundle("g0 g1", RULES + BY_HEADER + ROOT),
        "ring": bundle("g0 g1 order", model="ring"),
        "one ring": bundle("g order", RULES, "ring"),
        "one group": bundle("g"),
        "later rules": bundle("g", "# quorate-rules/3\n"),
        "g0 alone": part("g0", shop),
        "g1 alone": part("g1", shop),
        "g alone": part("g"),
        "order alone": part("order", RULES),
        "32 bits": part(group_of(b"a", 32)),
        "a long prefix": part("g0", TENANT + "path /v1.0/.../A_~-/{tenant}\n"),
        "a shared line first": part("g0", STATIC + BY_PATH),
        "similar comments": part("g", " # quorate-tenant/2\n#quorate-shared/2\n"),
        "comments without a group": part("", RULES + BY_PATH + BY_PATH + SHARED + "x\n"),
    }


def invalid_parts():
    for group in "g2", "G0", "orders", "g0/g0", "g" + "0" * 33:
        yield f"the group {group}", part(group), ORIGIN
    yield "ring without a group", part("", model="ring"), ORIGIN
    yield "hybrid with a group", part("g0", model="hybrid"), ORIGIN
    yield "order under ring", part("order", RULES, "ring"), ORIGIN
    yield "logs of two groups", part("g0") + part("g1", "").splitlines(True)[0], ORIGIN
    for rule in [
        "path /shops/", "path shops/{tenant}", "path /shop-{tenant}", "path /{tenant}/",
        "path //{tenant}", "path /./{tenant}", "path /a/../{tenant}", "path /%61/{tenant}",
        "path  /{tenant}", "header X-Shop", "header 1x", "header x-shop ", "header cookie", "host",
    ]:
        yield f"the rule `{rule}`", part("g", f"{TENANT}{rule}\n"), MALFORMED
    for route in "", "*", "/a?b", "/a#b", "/*/a", "/**", "/a b", "/\u00e4":
        yield f"the route `{route}`", part("g", f"{BY_PATH}{SHARED}{route}\n"), MALFORMED
    yield "a later tenant line", part("g", BY_PATH.replace("/1", "/2")), MALFORMED
    yield "a later shared line", part("g", BY_PATH + ROOT.replace("/1", "/2")), MALFORMED
    yield "two tenant lines", part("g0", BY_PATH * 2), MALFORMED
    yield "only a shared line", part("g", ROOT), MALFORMED
    yield "no tenant line", part("g0", RULES), MALFORMED


def invalid_bundles():
    def with_g1(*arguments, **options):
        return bundle("g0 g1", g1=part("g1", *arguments, **options))

    one, usual = bundle("g"), RULES + BY_PATH
    yield "no part", bundle(""), MALFORMED
    yield "a later bundle", one.replace("groups/1", "groups/2"), MALFORMED
    yield "a comment on line 2", one.replace("\n", "\n# note\n", 1), MALFORMED
    yield "no final newline", one[:-1], MALFORMED
    yield "an empty first part", bundle("g0 g1", g0=""), MALFORMED
    yield "an empty last part", bundle("g0 g1", g1=""), MALFORMED
    yield "a bundle in a bundle", bundle("g", g=one), MALFORMED
    yield "a part without a quorum", one.replace("quorum r0\n", ""), "policy-quorum"
    yield "a part without a group", bundle("g", g=part("")), ORIGIN
    yield "swapped parts", bundle("g0 g1", g0=part("g1"), g1=part("g0")), ORIGIN
    yield "a space after the name", one.replace("policy g\n", "policy g \n"), ORIGIN
    for names in "g1 g0", "g0", "g1", "g0 g11", "g g0", "g0 g00 g11", "order", "g order":
        yield f"the parts {names}", bundle(names), ORIGIN
    yield "a name twice", one + "policy g\n" + part("g", log="a", witness="b"), ORIGIN
    yield "another service", with_g1(base=BASE.replace("shop", "shed")), ORIGIN
    yield "another chain", with_g1(base=BASE.replace("0", "f")), ORIGIN
    yield "no rules", bundle("g", ""), ORIGIN
    yield "rules 1", bundle("g", "# quorate-rules/1\n"), ORIGIN
    yield "two rules lines", bundle("g", RULES * 2), ORIGIN
    yield "other rules", with_g1("# quorate-rules/3\n" + BY_PATH), ORIGIN
    yield "another model", with_g1(model="ring"), ORIGIN
    yield "another tenant line", with_g1(RULES + BY_HEADER), ORIGIN
    yield "another shared line", with_g1(usual + ROOT), ORIGIN
    reordered = part("g1", usual + STATIC + ROOT)
    yield "reordered shared lines", bundle("g0 g1", usual + ROOT + STATIC, g1=reordered), ORIGIN
    yield "ring without order", bundle("g", model="ring"), ORIGIN
    yield "order first", bundle("order g", model="ring"), ORIGIN
    for name, order in [
        ("order without rules", part("order", "")),
        ("order of another chain", part("order", RULES, base=BASE.replace("0", "f"))),
    ]:
        yield name, bundle("g order", model="ring", order=order), ORIGIN
    yield "a witness in two parts", with_g1(witness="g0 witness"), "key-twice"
    yield "a log key in two parts", with_g1(log="g0 log"), "key-twice"
    yield "a log key as another part's witness", with_g1(witness="g0 log"), "key-twice"


def saved(start, headers, body=b""):
    return b"\r\n".join([start, *(b"%s: %s" % it for it in headers), b"", body]).decode()


def exchange(name, policy, group, request, error=None, proven=None, **options):
    """`proven` is the request that the group got, if it differs from the one that was sent."""
    response = prove_in(group, proven or request, **options)
    sent = [(b"host", b"shop.example"), *request.fields]
    # Verifiers ignore `Quorate-Group`, so it may be wrong.
    received = [*response.fields, (b"quorate-group", b"g1"), (b"content-length", b"3")]
    return {
        "name": name, "policy": policy, "request": saved(b"GET %s HTTP/1.1" % request.path, sent),
        "response": saved(b"HTTP/1.1 200 OK", received, response.body), "error": error,
    }


def exchanges():
    of_g0, of_g10, of_g11 = (get(f"/shops/{tenant_in(it)}") for it in ("g0", "g10", "g11"))
    two, nobody, static = "two groups", get("/shops"), get("/static/a.css")
    yield exchange("the owner", two, "g0", of_g0)
    yield exchange("the owner under its part", "g0 alone", "g0", of_g0)
    yield exchange("a captured group", two, "g1", of_g0, DIFFERS)
    yield exchange("a captured group under its part", "g1 alone", "g1", of_g0, DIFFERS)
    yield exchange("another group's keys", two, "g0", of_g0, "log-signature-missing", keys="g1")
    yield exchange("no tenant", two, "g1", nobody, DIFFERS)
    yield exchange("no tenant under a part", "g1 alone", "g1", nobody, DIFFERS)
    yield exchange("the tenant is checked first", two, "g1", nobody, DIFFERS, proven=static)
    yield exchange("a shared route in the home group", two, "g1", static)
    yield exchange("a shared route in another group", two, "g0", static, DIFFERS)
    red, blue = (get(of_g10.path.decode(), [("x-colour", it)]) for it in ("red", "blue"))
    yield exchange("a bound header", two, "g1", red)
    yield exchange("a changed bound header", two, "g1", red, "field-unbound", proven=blue)
    for group, request in ("g0", of_g0), ("g10", of_g10), ("g11", of_g11):
        yield exchange(f"{group} of uneven groups", "uneven groups", group, request)
    yield exchange("a sibling", "uneven groups", "g10", of_g11, DIFFERS)
    yield exchange("a name of 32 bits", "32 bits", group_of(b"a", 32), get("/shops/a"))
    yield exchange("a ring", "ring", "g1", of_g10, model="ring")
    yield exchange("order owns no tenant", "ring", "order", of_g10, DIFFERS)
    yield exchange("order under its part", "order alone", "order", nobody)
    yield exchange("g under its part", "g alone", "g", nobody)
    yield exchange("g without a tenant line", "one ring", "g", nobody, model="ring")
    yield exchange("g with a tenant line", "one group", "g", nobody)
    once, twice = (get("/", [("x-shop", tenant_in("g0"))] * count) for count in (1, 2))
    covers = {"fields": [(b"quorate-covers", b"x-shop;req")], "bind": False}
    yield exchange("a header's owner", "by header", "g0", once, **covers)
    yield exchange("a header of another group", "by header", "g1", once, DIFFERS, **covers)
    yield exchange("a shared route without the header", "by header", "g1", get("/"), **covers)
    yield exchange("a repeated header", "by header", "g0", twice, DIFFERS, proven=once, **covers)


def generate():
    """Returns the file's text, which has one case per line."""
    valid = [(name, text, None) for name, text in valid_policies().items()]
    policies = [*valid, *invalid_parts(), *invalid_bundles()]
    sections = [
        map(json.dumps, tenants()),
        (json.dumps({name: text})[1:-1] for name, text, _ in policies),
        (json.dumps({"name": name, "policy": name, "error": code}) for name, _, code in policies),
        map(json.dumps, exchanges()),
    ]
    form = '{"tenants": [%s], "policies": {%s}, "parsing": [%s], "exchanges": [%s]}\n'
    return form % tuple("\n  " + ",\n  ".join(lines) + "\n" for lines in sections)


if __name__ == "__main__":
    FILE.write_text(generate())
