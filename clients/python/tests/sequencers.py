"""Sequencers with known keys, so that tests can make any receipt."""

from base64 import b64encode

from members import FLAT, Members
from quorate_client import Policy, Request, Response
from quorate_client.receipt import BATCH, outcome
from quorate_client.verifier import byte_sequence, digest, exchange, exchange_lines, sha256, wrapped
from quorum import ORIGIN, SALT, new_key, public

KEYS = [new_key(1000 + it) for it in range(129)]
POLICY = Policy(Members(0).text)  # Only its authority matters.


def rules_with(count, removed=0):
    """Lists `count` sequencers, of which the first ones are removed."""
    return FLAT + b"".join(
        b"# quorate-layer2%s/1 s%d %s\n" % (b"-removed" * (at < removed), at, b64encode(public(it)))
        for at, it in enumerate(KEYS[:count])
    )


def answer(signers, prove, request, time=0, fields=()):
    """Returns a response with a soft receipt. With `prove`, it also has a final one."""
    response = Response(200, [*fields, (b"content-digest", digest(b"tea"))], b"tea")
    root = b64encode(outcome(POLICY, request, response, 0, time, SALT)[0])
    seal = b"%s\nepoch 9\nfirst 0\nnext 1\nchain %s\noutcomes %s\n" % (ORIGIN, root, root)
    seal += b"clock 0\nend 0\nhold 0\nstored synced\n"
    soft = b'id="%032d", place=0, time=%d, salt=%s, path=(), epoch=9, ' % (0, time, wrapped(SALT))
    soft += b"first=0, next=1, chain=:%s:, clock=0, end=0, hold=0, stored=synced" % root
    for at, role, kind in zip(signers, (b"by", b"with"), (b"promise", b"seal")):
        signature = wrapped(KEYS[at].sign(b"quorate-%s/1\n%s" % (kind, seal)))
        soft += b", %s=s%d, %s=%s" % (role, at, kind, signature)
    response.fields += [(b"quorate-soft", soft)] if signers else []
    response.fields += [(b"quorate-final", wrapped(final_text(prove, root, time)))] if prove else []
    return response


def final_text(prove, root, time):
    post = Request(b"POST", BATCH, b"?", [])
    body = b"quorate-batch/1\nresult executed\nfirst 0\ncount 1\noutcomes %s\n" % root
    batch = prove(post, body=body)
    headers, salt = dict(batch.fields), b64encode(SALT)
    entry = headers[b"quorate-index"], headers[b"quorate-epoch"], headers[b"quorate-time"]
    text = b"quorate-final/1\nplace 0\ntime %d\nsalt %s\npath\n" % (time, salt)
    text += b"entry %s %s %s %s %s\n" % (*entry, b64encode(sha256(b"state")), salt)
    covered = exchange(200, exchange_lines(POLICY, post, batch))
    for name, section in (b"exchange", covered), (b"answer", body):
        text += b"%s %d\n%s\n" % (name, section.count(b"\n") + 1, section)
    return text + byte_sequence(headers[b"quorate-proof"])
