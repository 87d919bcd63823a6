"""A quorum with known keys, so that tests can prove any exchange without a cluster."""

import base64
import json
import re

from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey

from cluster import CHECKOUT
from quorate_client import Policy, Response
from quorate_client.verifier import (
    Inclusion,
    digest,
    exchange,
    exchange_lines,
    joined,
    root_of,
    sha256,
    wrapped,
)

ORIGIN = b"shop.example/quorate/0123456789abcdef/bft"
SALT, TIME_MS = bytes(range(16)), 1_700_000_000_000


def new_key(number):
    return Ed25519PrivateKey.from_private_bytes(sha256(b"%d" % number))


def public(key):
    return key.public_key().public_bytes_raw()


def vkey(name, kind, key):
    material = bytes([kind]) + key
    key_id = sha256(name + b"\n" + material)[:4]
    return key_id, b"%s+%s+%s" % (name, key_id.hex().encode(), base64.b64encode(material))


LOG, WITNESSES = new_key(100), [new_key(number) for number in range(4)]
TEXT = b"# quorate-rules/2\nlog %s\n" % vkey(ORIGIN, 1, public(LOG))[1]
for position, witness in enumerate(WITNESSES):
    TEXT += b"witness r%d %s\n" % (position, vkey(b"r%d" % position, 4, public(witness))[1])
TEXT += b"group replicas 3 r0 r1 r2 r3\nquorum replicas\n"
POLICY = Policy(TEXT)
SEQUENCERS = (CHECKOUT / "crates/proof/testdata/layer2/policy.txt").read_bytes()
LAYER2 = Policy(TEXT + b"".join(re.findall(rb"# quorate-layer2/.*\n", SEQUENCERS)))


def line(name, data):
    return "— ".encode() + name + b" " + base64.b64encode(data) + b"\n"


def cosignature_lines(signatures):
    names = [b"r%d" % position for position in range(3)]
    ids = [vkey(name, 4, public(key))[0] for name, key in zip(names, WITNESSES)]
    return b"".join(line(n, i + bytes(8) + s) for n, i, s in zip(names, ids, signatures))


def binding(request):
    """Binds the headers that these tests expect to reach the service."""
    sent = joined(request.fields).items()
    return digests(it for it in sent if it[0].startswith(b"x-") or it[0] == b"user-agent")


def digests(headers):
    return b", ".join(n + b"=" + wrapped(sha256(SALT + n + b": " + v)[:16]) for n, v in headers)


def tree_with(entry, index, size):
    """Returns the root and the path of a tree in which all other hashes are zero."""
    for length in range(64):
        path = [bytes(32)] * length
        if root := root_of(sha256(b"\x00" + entry), Inclusion(index, size, path)):
            return root, path
    raise ValueError("the index is beyond the tree")


def prove(
    request, status=200, fields=(), body=b"tea", cosign=cosignature_lines, bind=True,
    origin=ORIGIN, log=LOG, witnesses=WITNESSES, index=0, epoch=0, size=None, time=TIME_MS,
):
    """Returns a response that is in a log of `size` entries, by default as the last one."""
    body = b"" if request.method == b"HEAD" else body
    headers = [*fields, (b"content-digest", digest(body))]
    if bind and binding(request):
        headers += [(b"bound-request-fields", binding(request))]
        headers += [(b"quorate-covers", b"bound-request-fields")]
    response, state = Response(status, headers, body), digest(b"state")
    hashed = digest(SALT + exchange(status, exchange_lines(POLICY, request, response)))
    entry = b"quorate-exchange/1\nindex %d\nepoch %d\ntime %d\nstate %s\nexchange %s\n"
    size = size or index + 1
    root, hashes = tree_with(entry % (index, epoch, time, state, hashed), index, size)
    path = b"".join(base64.b64encode(it) + b"\n" for it in hashes)
    head = b"%s\n%d\n%s\n" % (origin, size, base64.b64encode(root))
    proof = b"c2sp.org/tlog-proof@v1\nindex %d\n%s\n%s\n" % (index, path, head)
    proof += line(origin, vkey(origin, 1, public(log))[0] + log.sign(head))
    proof += cosign([key.sign(b"cosignature/v1\ntime 0\n" + head) for key in witnesses])
    headers += [(b"quorate-index", b"%d" % index), (b"quorate-epoch", b"%d" % epoch)]
    headers += [(b"quorate-state", state)]
    headers += [(b"quorate-time", b"%d" % time), (b"quorate-salt", wrapped(SALT))]
    headers += [(b"quorate-proof", wrapped(proof))]
    return response


def refuse(status, code, retry_after_s=0, detail="no"):
    body = json.dumps({"code": code, "detail": detail, "proven": False}).encode()
    return Response(status, [(b"retry-after", b"%d" % retry_after_s)], body)
